//! What people do to an inbox by hand must not make it process a message twice.

use crate::support::scenario::{
    FIRST_PARTITION, Scenario, assert_warns_first, attempt, commit, insert, message_id,
};

/// Adds message 2 to the first partition behind the guard's back.
async fn add_while_detached(scenario: &Scenario) {
    let statements = format!(
        "alter table inbox detach partition {FIRST_PARTITION};
         insert into {FIRST_PARTITION} values ('{}', 'test', null, '2027-03-01');
         alter table inbox attach partition {FIRST_PARTITION}
             for values from ('2027-03-01Z') to ('2027-03-02Z')",
        message_id(2)
    );
    scenario.app.execute(&statements).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_was_added_to_a_detached_partition_is_found_after_a_run() {
    let scenario = Scenario::second_day().await;
    add_while_detached(&scenario).await;
    assert_eq!(scenario.run().await.done("repair_guard"), ["inbox"]);
    assert_eq!(scenario.deliver(2).await, Ok(0));
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(2).await, Ok(0), "by the next filter");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_was_added_to_a_detached_partition_during_a_run_is_found() {
    let scenario = Scenario::second_day().await;
    scenario.ok(&["policy", "--ahead=2"]).await;
    scenario.skip_days(1);
    // The closing waits for this writer, which is not in the way of a detach.
    let writer = scenario
        .open_transaction("lock inbox_2027_03_03 in row exclusive mode")
        .await;
    let meanwhile = async {
        scenario.wait_for_closing().await;
        add_while_detached(&scenario).await;
        commit(writer).await;
    };
    let (run, ()) = tokio::join!(scenario.run(), meanwhile);
    assert_eq!(run.done("filter"), ["inbox"]);
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_renamed_inbox_searches_its_own_partitions_and_not_those_of_its_successor() {
    let scenario = Scenario::second_day().await;
    scenario
        .app
        .execute("alter table inbox rename to orders")
        .await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    let taken = [
        "init",
        "--inbox=inbox",
        "--partition-schema=inboxd_partitions",
    ];
    scenario
        .inboxd(&taken)
        .run()
        .await
        .fails(1, "--partition-schema");
    scenario.ok(&["init", "--inbox=inbox"]).await;
    scenario.run().await;
    let into_orders =
        async |number| attempt(&scenario.app, &insert(number).replace("inbox", "orders")).await;
    assert_eq!(
        (into_orders(1).await, scenario.deliver(1).await),
        (Ok(0), Ok(1))
    );
    assert_eq!(
        (scenario.deliver(2).await, into_orders(2).await),
        (Ok(1), Ok(1))
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_table_with_the_name_of_a_filter_is_left_alone() {
    let scenario = Scenario::empty().await;
    let tables = "create schema inboxd_partitions
        create table inbox_filter () create table inbox_filter_1 () create table inbox_filter_3 ()";
    scenario.app.execute(tables).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    for _ in 0..4 {
        scenario.skip_days(1);
        assert_eq!(scenario.run().await.done("filter"), ["inbox"]);
    }
    assert!(scenario.exists("inbox_filter_1").await && scenario.exists("inbox_filter_3").await);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn two_inboxes_process_the_same_message_at_the_same_time() {
    let scenario = Scenario::inbox().await;
    scenario
        .inboxd(&["init"])
        .config("[[inbox]]\ntable = 'mail'")
        .run()
        .await
        .success();
    let _open = scenario.open_transaction(&insert(2)).await;
    let other = format!(
        "set lock_timeout = '1s'; {}",
        insert(2).replace("inbox", "mail")
    );
    assert_eq!(attempt(&scenario.app, &other).await, Ok(1));
}

#[tokio::test]
async fn a_message_in_a_later_partition_that_was_attached_by_hand_is_found_after_a_run() {
    let scenario = Scenario::inbox().await;
    let attach = format!(
        "create table later (like inbox, primary key (message_id));
         insert into later values ('{}', 'test', null, '2027-04-01');
         alter table inbox attach partition later for values from ('2027-04-01') to ('2027-04-02')",
        message_id(2)
    );
    scenario.app.execute(&attach).await;
    scenario.run().await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

/// Detaches a partition, and replaces our marker with another comment.
async fn take_away(scenario: &Scenario, partition: &str) {
    let take = format!(
        "alter table inbox detach partition {partition}; comment on table {partition} is 'x'"
    );
    scenario.app.execute(&take).await;
}

/// A run leaves the detached partition alone, and the remedy brings it back with message 1.
async fn assert_returns_by_its_remedy(scenario: &Scenario, partition: &str, is_today: bool) {
    take_away(scenario, partition).await;
    let run = scenario.inboxd(&["run"]).run().await;
    assert!(!scenario.is_attached(partition).await);
    assert_eq!(scenario.problems().await.len(), 1, "{run:?}");
    assert_eq!(run.stdout.contains("Inserts fail"), is_today, "{run:?}");
    assert_eq!(scenario.deliver(2).await.is_err(), is_today);

    assert_warns_first(&scenario.remedy().await, "can remove it");
    scenario.follow_remedy().await;
    scenario.run().await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_partition_comes_back_after_it_was_detached_without_its_marker() {
    let scenario = Scenario::inbox().await;
    assert_returns_by_its_remedy(&scenario, FIRST_PARTITION, true).await;
    scenario.live_days(1).await;
    assert_returns_by_its_remedy(&scenario, FIRST_PARTITION, false).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_adopted_table_comes_back_after_it_was_detached_without_its_marker() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text)";
    scenario.app.execute(table).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=7d"])
        .await;
    assert_returns_by_its_remedy(&scenario, "inbox_adopted", true).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_detached_partition_that_is_acknowledged_is_replaced_and_left_as_it_is() {
    for name in ["archive", FIRST_PARTITION] {
        let scenario = Scenario::inbox().await;
        take_away(&scenario, FIRST_PARTITION).await;
        if name != FIRST_PARTITION {
            let rename = format!("alter table {FIRST_PARTITION} rename to {name}");
            scenario.app.execute(&rename).await;
        }
        scenario.ok(&["acknowledge", "2027-03-01"]).await;
        scenario.run().await;
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(scenario.deliver(2).await, Ok(1));
        let comment = format!("select obj_description(tableoid, 'pg_class') from {name}");
        assert_eq!(scenario.app.value::<String>(&comment).await, "x");
    }
}

#[tokio::test]
async fn a_later_partition_that_was_detached_without_its_marker_is_replaced() {
    let scenario = Scenario::inbox().await;
    take_away(&scenario, "inbox_2027_03_02").await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario.skip_days(1);
    assert_eq!(scenario.deliver(2).await, Ok(1));
}

#[tokio::test]
async fn a_marker_with_a_note_behind_it_is_a_warning() {
    let scenario = Scenario::inbox().await;
    let note = format!("comment on table {FIRST_PARTITION} is 'Managed by inboxd (ask Ada)'");
    scenario.app.execute(&note).await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: inboxd's comment on a partition was replaced or removed"]
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn each_partition_gets_its_primary_key_back_despite_a_long_name_and_a_further_key() {
    let (scenario, name) = (Scenario::empty().await, "x".repeat(47));
    let table = format!("create table {name} (id text primary key, number serial unique)");
    scenario.app.execute(&table).await;
    scenario.ok(&["adopt", "--yes", "--inbox", &name]).await;
    let without_key = format!(
        "select count(*) from pg_inherits where inhparent = '{name}'::regclass
           and inhrelid not in (select indrelid from pg_index where indisprimary)"
    );
    for day in ["2027_03_04", "2027_03_05"] {
        let drop = format!("alter table {name}_{day} drop constraint {name}_{day}_pkey");
        scenario.app.execute(&drop).await;
    }
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.app.value::<i64>(&without_key).await, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_expired_partition_that_was_detached_without_its_marker_is_left_to_its_owner() {
    let scenario = Scenario::first_partition_due().await;
    take_away(&scenario, FIRST_PARTITION).await;
    scenario.run().await;
    assert!(scenario.exists(FIRST_PARTITION).await);
    let known = format!("select count(*) from inboxd.partitions where name ~ '{FIRST_PARTITION}'");
    assert_eq!(scenario.app.value::<i64>(&known).await, 0);
    assert!(!scenario.is_attached(FIRST_PARTITION).await);
}

#[tokio::test]
async fn the_status_says_that_the_uuid_v7_ids_of_a_lost_partition_are_refused() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init", "--partition-by=message_id"]).await;
    // The id is of 2027-03-01.
    let insert = "insert into inbox values ('01a40088-0000-7000-8000-000000000000', 'test')";
    assert_eq!(attempt(&scenario.app, insert).await, Ok(1));
    scenario.live_days(1).await;
    let drop = format!("drop table {FIRST_PARTITION}");
    scenario.app.execute(&drop).await;
    assert_eq!(attempt(&scenario.app, insert).await, Err("23514".into()));
    let status = scenario.inboxd(&["status"]).run().await;
    assert!(
        status.stdout.contains("such ids are rejected"),
        "{status:?}"
    );
}

#[tokio::test]
async fn a_policy_that_cannot_be_stored_stops_no_repair() {
    let scenario = Scenario::inbox().await;
    let damage = format!("drop trigger inboxd_change on {FIRST_PARTITION}");
    scenario.app.execute(&damage).await;
    let run = scenario
        .inboxd(&["run", "--json"])
        .env("INBOXD_CONSUMER_ROLES", "typo");
    assert_eq!(run.run().await.done("repair_change_trigger"), ["inbox"]);
}

#[tokio::test]
async fn a_key_that_may_be_null_is_not_restored_as_a_primary_key() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid unique, topic text)";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(2).await;
    let damage = "alter table inbox_2027_03_03 drop constraint inbox_2027_03_03_message_id_key";
    scenario.app.execute(damage).await;
    assert_eq!(scenario.run().await.done("restore_key").len(), 1);

    let without_key = "insert into inbox default values";
    assert_eq!(attempt(&scenario.app, without_key).await, Ok(1));
}
