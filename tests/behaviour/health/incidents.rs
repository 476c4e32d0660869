//! Incidents that need more than one statement: open transactions, interruptions and backups.

use serde_json::Value;

use crate::support::scenario::{
    FIRST_PARTITION, Scenario, assert_warns_first, commit, insert, message_id,
};

async fn first_problem(scenario: &Scenario) -> Value {
    scenario.inboxd(&["status", "--json"]).run().await.json()["problems"][0].take()
}

/// Leaves the first partition halfway through a concurrent detach.
async fn interrupt_detach(scenario: &Scenario) {
    let reader = scenario.open_transaction("table inbox").await;
    let detach = format!(
        "set lock_timeout = 50; alter table inbox detach partition {FIRST_PARTITION} concurrently"
    );
    scenario.app.psql(&detach).await.unwrap_err();
    commit(reader).await;
}

#[tokio::test]
async fn an_interrupted_detach_of_a_retained_partition_is_failing_until_a_run() {
    let scenario = Scenario::second_day().await;
    interrupt_detach(&scenario).await;
    assert_eq!(first_problem(&scenario).await["severity"], "failing");
    scenario.follow_remedy().await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_dropped_partition_is_back_after_a_restore_from_a_backup() {
    let scenario = Scenario::second_day().await;
    let backup = scenario
        .admin
        .dump(&["-t", &format!("*.{FIRST_PARTITION}")])
        .await;
    scenario
        .app
        .execute(&format!("drop table {FIRST_PARTITION}"))
        .await;
    assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
    scenario.app.psql(&backup).await.unwrap();
    scenario.run().await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_truncated_partition_of_any_inbox_is_failing_until_it_expires() {
    let scenario = Scenario::inbox_with(&["--partition-by=message_id", "--removal-delay=0s"]).await;
    scenario.app.execute("truncate inbox").await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: the messages of Mon 1 Mar are gone"]
    );
    scenario.skip_days(9);
    scenario.run().await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn rows_that_entered_a_closed_partition_past_a_disabled_guard_are_known_after_init() {
    let scenario = Scenario::second_day().await;
    let load = format!(
        "alter table inbox disable trigger inboxd_guard;
         insert into inbox values ('{}', 'test', null, '2027-03-01')",
        message_id(2)
    );
    scenario.app.execute(&load).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
async fn a_run_gives_a_partition_its_key_again() {
    let scenario = Scenario::inbox().await;
    let drop = format!("alter table {FIRST_PARTITION} drop constraint {FIRST_PARTITION}_pkey");
    scenario.app.execute(&drop).await;
    assert_eq!(scenario.run().await.done("restore_key"), [FIRST_PARTITION]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn the_remedy_for_a_missing_key_saves_the_rows_that_it_deletes() {
    let scenario = Scenario::inbox().await;
    let drop = format!("alter table {FIRST_PARTITION} drop constraint {FIRST_PARTITION}_pkey");
    scenario.app.execute(&drop).await;
    let duplicate = insert(1).replace("'test'", "'again'");
    scenario.app.execute(&duplicate).await;

    let problem = first_problem(&scenario).await;
    let remedy = problem["remedy"].as_str().unwrap();
    assert_warns_first(remedy, "move all but one row");
    let mut quoted = remedy.split('`');
    let statements = quoted.find(|part| part.contains("delete from")).unwrap();
    scenario.app.execute(statements).await;
    let saved = format!("select topic from {FIRST_PARTITION}_dups");
    assert_eq!(scenario.app.value::<String>(&saved).await, "again");
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repair_that_cannot_get_its_lock_lets_inserts_pass_and_names_the_session() {
    let scenario = Scenario::inbox().await;
    scenario
        .app
        .execute("alter table inbox disable trigger all")
        .await;
    let slow = format!("set application_name = slow; {}", insert(2));
    let writer = scenario.open_transaction(&slow).await;
    let run = tokio::spawn(scenario.inboxd(&["run"]).run());
    while !run.is_finished() {
        scenario
            .app
            .execute(&format!("set local lock_timeout = '1s'; {}", insert(3)))
            .await;
    }
    assert!(
        first_problem(&scenario).await["detail"]
            .to_string()
            .contains("(slow,")
    );
    commit(writer).await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_lock_on_one_partition_is_failing_also_for_a_superuser() {
    let scenario = Scenario::inbox().await;
    let index = format!("set application_name = dba; create index on {FIRST_PARTITION} (topic)");
    let _open = scenario.open_transaction(&index).await;
    let text = scenario
        .inboxd_as("postgres", &["status"])
        .run()
        .await
        .stdout;
    assert!(
        text.contains("FAILING inbox: inserts are waiting for a lock") && text.contains("(dba,"),
        "{text}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_old_snapshot_that_blocks_a_removal_is_named_and_consumers_are_not() {
    let scenario = Scenario::first_partition_due().await;
    interrupt_detach(&scenario).await;
    let report = "set transaction isolation level repeatable read;
                  set application_name = report; select 1";
    let _snapshot = scenario.open_transaction(report).await;
    scenario
        .run_beside(&format!("{}; select pg_sleep(0.05)", insert(2)))
        .await;
    let detail = first_problem(&scenario).await["detail"].to_string();
    assert!(
        detail.contains("(report,") && !detail.contains("(app,"),
        "{detail}"
    );
}

#[tokio::test]
async fn an_ordinary_table_in_the_place_of_the_inbox_is_failing_until_it_is_unmanaged() {
    let scenario = Scenario::inbox().await;
    let swap = "alter table inbox rename to old; create table inbox (like old including all)";
    scenario.app.execute(swap).await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: the table is not an inbox, but has a former name of the inbox public.old"]
    );
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    let key = "alter table inbox add unique (message_id)";
    scenario.app.execute(key).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn replaced_comments_do_not_blind_the_check() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("create role worker").await;
    scenario.ok(&["init", "--consumer-roles=worker"]).await;
    let comments = format!(
        "comment on column inbox.inbox_day is 'the day'; comment on table {FIRST_PARTITION} is 'x'"
    );
    scenario.app.execute(&comments).await;
    scenario.run().await;
    scenario
        .app
        .execute("revoke insert on inbox from worker")
        .await;
    for kind in ["access", "unmarked"] {
        assert_eq!(first_problem(&scenario).await["kind"], kind);
        scenario.follow_remedy().await;
    }
    assert_eq!(scenario.problems().await, [""; 0]);
}
