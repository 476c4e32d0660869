//! `inboxd repair`, and the rows that come past the guard.

use crate::support::{
    scenario::{FIRST_PARTITION, Scenario, attempt, insert, message_id},
    traffic::{CREATE_WORK, Traffic, deliver_all, usual_claim},
};

const BYPASSED: &str =
    "inbox: rows have bypassed the guard trigger, for example in a restore or bulk load";

/// Puts a message into the first partition in a way that nothing in the catalog shows.
async fn smuggle(scenario: &Scenario, number: u32) {
    let switch = |to| format!("update pg_proc set prosrc = {to} where proname = 'inbox_guard'");
    let sql = format!(
        "create temporary table body as select prosrc from pg_proc where proname = 'inbox_guard';
         {}; insert into inbox values ('{}', 'test', null, '2027-03-01'); {}",
        switch("'begin return new; end'"),
        message_id(number),
        switch("(table body)")
    );
    attempt(&scenario.admin, &sql).await.unwrap();
}

#[tokio::test]
async fn a_repair_builds_the_filter_again_while_consumers_go_on_also_during_a_pause() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute(CREATE_WORK).await;
    deliver_all(&scenario.app, usual_claim, 0..500)
        .await
        .unwrap();
    scenario.live_days(1).await;
    let traffic = Traffic::start(&scenario.app, usual_claim, 500).await;
    for number in [2, 3] {
        smuggle(&scenario, number).await;
        let repair = scenario.ok(&["repair", "--json", "--reason=test"]).await;
        assert_eq!(repair.done("filter"), ["inbox"]);
        assert_eq!(scenario.deliver(number).await, Ok(0));
        scenario.ok(&["pause", "--for=1h"]).await;
    }
    traffic.assert_processed_once(&scenario.admin).await;
    let commands = scenario.events("command").await;
    assert_eq!(commands[1]["description"], "repair public.inbox");
    let unknown = scenario.inboxd(&["repair", "--inbox=other"]).run().await;
    unknown.fails(1, "public.other is not an inbox");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repair_that_would_exceed_the_limit_on_temporary_files_keeps_the_intact_filter() {
    let scenario = Scenario::inbox().await;
    let messages = "insert into inbox select gen_random_uuid(), '' from generate_series(1, 5000)";
    for _ in 0..10 {
        scenario.app.execute(messages).await;
    }
    scenario.live_days(1).await;
    let limit = |size| {
        format!(
            "alter role app set work_mem = '1MB'; alter role app set maintenance_work_mem = '1MB';
             alter role app set temp_file_limit = '{size}'"
        )
    };
    let state = "select obj_description('inbox_guard'::regproc)";
    let before: String = scenario.app.value(state).await;

    scenario.admin.execute(&limit("100kB")).await;
    let repair = scenario.inboxd(&["repair"]).run().await;
    repair.fails(1, "temp_file_limit");
    repair.fails(1, "the old filter stays in use");
    assert_eq!(scenario.app.value::<String>(state).await, before);
    assert_eq!(scenario.problems().await, [""; 0]);

    // This limit is low enough for a trial, which succeeds.
    scenario.admin.execute(&limit("2MB")).await;
    let repair = scenario.ok(&["repair", "--json"]).await;
    assert_eq!(repair.steps(), ["filter inbox", "remove_filter inbox"]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_repair_over_http_restores_uniqueness_at_once_and_starts_the_run_for_the_filter() {
    let scenario = Scenario::second_day().await;
    let service = scenario.serve().await;
    smuggle(&scenario, 2).await;
    let answer = service
        .send("POST", "/v1/inboxes/inbox/repair?reason=test")
        .await;
    assert_eq!(answer.status(), 202);
    assert!(
        answer.headers()["location"]
            .to_str()
            .unwrap()
            .starts_with("/v1/runs/")
    );
    assert_eq!(scenario.deliver(2).await, Ok(0));
    scenario
        .wait_for("select from inboxd.events where description ~ 'filter' offset 2")
        .await;
    assert_eq!(
        service
            .send("POST", "/v1/inboxes/other/repair")
            .await
            .status(),
        404
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn rows_that_are_loaded_past_the_guard_are_known_at_once_and_reported() {
    let scenario = Scenario::second_day().await;
    let load = format!(
        "set session_replication_role = replica;
         insert into inbox values ('{}', 'test', null, '2027-03-01')",
        message_id(2)
    );
    attempt(&scenario.admin, &load).await.unwrap();
    assert_eq!(scenario.deliver(2).await, Ok(0));
    assert_eq!(scenario.problems().await, [BYPASSED]);
    // A restore ends with this.
    scenario
        .admin
        .execute("select setval('inbox_latest', current_date - date 'epoch')")
        .await;
    assert_eq!(scenario.problems().await, [BYPASSED]);

    scenario.follow_remedy().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.events("exposure").await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_test_insert_that_is_accepted_twice_is_a_gap_in_the_history() {
    let scenario = Scenario::second_day().await;
    scenario
        .app
        .execute(&format!("delete from {FIRST_PARTITION}"))
        .await;
    smuggle(&scenario, 2).await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: duplicates are not recognised"]
    );
    let rolled_back = format!("begin; {}; rollback", insert(2));
    assert_eq!(attempt(&scenario.app, &rolled_back).await, Ok(0));

    scenario.ok(&["repair"]).await;
    let gap = scenario.events("exposure").await.remove(0).to_string();
    assert!(gap.contains("an unknown time") && gap.contains("accepted as new"));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn the_test_insert_runs_no_code_of_a_consumer() {
    for kind in ["--partition-by=inbox_day", "--partition-by=message_id"] {
        let scenario = Scenario::inbox_with(&[kind]).await;
        let owners = "create function is_valid(t varchar) returns boolean language plpgsql
                as 'begin return lower(t) is not null; end';
            alter table inbox add check (is_valid(topic));
            create function note() returns trigger language plpgsql
                as 'begin perform lower(tg_op::varchar); return null; end';
            create trigger note after insert on inbox execute function note()";
        scenario.app.execute(owners).await;
        let consumers = "create sequence calls; grant all on calls to public;
            create function public.lower(varchar) returns text language sql
            return nextval('public.calls')::text";
        scenario.admin.execute(consumers).await;
        assert_eq!(scenario.problems().await, [""; 0]);
        assert!(
            !scenario
                .admin
                .value::<bool>("select is_called from calls")
                .await
        );
    }
}
