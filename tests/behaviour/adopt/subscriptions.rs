//! A subscription would skip all changes for a table that replaces its own, so an adoption and an
//! undo refuse that table.

use super::{undo::UNDO, *};
use crate::support::{
    gate::start_command,
    scenario::{attempt_on, commit},
};

const ADOPT: [&str; 4] = ["adopt", "--inbox=inbox", "--yes", "--key=message_id"];
const REFUSAL: &str = "the subscription feed writes to the table";

/// Creates a publisher, and returns the statement that subscribes to one of its tables. The
/// subscription is disabled, and so needs no replication slot.
async fn subscribe_sql(scenario: &Scenario, table: &str) -> String {
    let publisher = scenario.server.database().await;
    let publish = format!("create table {table} (); create publication feed for table {table}");
    publisher.execute(&publish).await;
    format!(
        "create subscription feed connection '{}' publication feed
         with (enabled = false, create_slot = false, slot_name = none)",
        publisher.url
    )
}

#[tokio::test]
async fn an_adoption_and_an_undo_are_refused_until_the_subscription_is_dropped() {
    let scenario = table_with_a_message().await;
    let subscribe = subscribe_sql(&scenario, "inbox").await;
    for command in [&ADOPT[..], &UNDO] {
        scenario.admin.execute(&subscribe).await;
        let before = scenario.app.objects().await;
        scenario.inboxd(command).run().await.fails(1, REFUSAL);
        assert_eq!(scenario.app.objects().await, before);

        scenario.admin.execute("drop subscription feed").await;
        scenario.ok(command).await;
    }
}

#[tokio::test]
async fn a_subscription_to_one_of_the_partitions_is_refused_too() {
    let scenario = Scenario::empty().await;
    let tables = "create table inbox (message_id uuid) partition by hash (message_id);
        create table part partition of inbox for values with (modulus 1, remainder 0)";
    scenario.app.execute(tables).await;
    let subscribe = subscribe_sql(&scenario, "part").await;
    scenario.admin.execute(&subscribe).await;
    scenario.inboxd(&ADOPT).run().await.fails(1, REFUSAL);
}

#[tokio::test]
async fn a_subscription_that_commits_while_the_last_step_waits_stops_it_but_not_the_way_back() {
    let scenario = Scenario::second_day().await;
    let subscribe = subscribe_sql(&scenario, "inbox").await;
    let stop_with_subscription = async |command: &[&str]| {
        let mut subscriber = scenario.admin.connect().await;
        let statements = format!("begin; {subscribe}; lock only inbox in access share mode");
        attempt_on(&mut subscriber, &statements).await.unwrap();
        let patient = scenario.inboxd(&[command, &["--lock-timeout=30s"]].concat());
        let command = start_command(&scenario, patient).await;
        commit(subscriber).await;
        command.await.unwrap().fails(1, REFUSAL);
    };

    // Only the last step of an undo moves a table to another schema.
    let stop_last_step =
        "create function refuse() returns event_trigger language plpgsql as $$ begin
            if current_query() ~ 'set schema' then raise 'not yet'; end if;
        end $$;
        create event trigger refuse on ddl_command_start execute function refuse()";
    scenario.admin.execute(stop_last_step).await;
    scenario.inboxd(&UNDO).run().await.fails(1, "not yet");
    scenario.admin.execute("drop event trigger refuse").await;
    stop_with_subscription(&UNDO).await;
    scenario.ok(&[&UNDO[..], &["--cancel"]].concat()).await;

    scenario.admin.execute("drop subscription feed").await;
    scenario.ok(&UNDO).await;
    begin_adoption(&scenario).await;
    stop_with_subscription(&ADOPT).await;
    scenario.ok(&UNDO).await;
    let column = attempt(&scenario.app, "select inbox_day from inbox").await;
    assert_eq!(column, Err("42703".into()));
}
