//! `unmanage` leaves a working table and no inbox, or fails. It acts on one record only.

use super::*;
use crate::support::gate::Gate;

const UNMANAGE: [&str; 2] = ["unmanage", "--inbox=inbox"];

async fn assert_no_inbox(scenario: &Scenario) {
    scenario.run().await;
    assert_eq!(scenario.problems().await, ["This database has no inbox"]);
}

#[tokio::test]
async fn the_record_of_an_unmanaged_inbox_does_not_give_its_retention_to_a_new_one() {
    let scenario = Scenario::inbox_with(&["--retention=2d", "--ahead=1"]).await;
    scenario
        .app
        .execute("alter table inbox rename to old")
        .await;
    scenario.ok(&["unmanage", "--inbox=old"]).await;
    scenario.app.execute("drop table old").await;
    assert_eq!(attempt(&scenario.app, "table inboxd.inboxes").await, Ok(0));

    scenario
        .ok(&["init", "--inbox=inbox", "--retention=90d"])
        .await;
    let policy = policy_of(&scenario, "inbox").await;
    scenario
        .app
        .execute("comment on column inbox.inbox_day is null")
        .await;
    scenario.run().await;
    assert_eq!(policy_of(&scenario, "inbox").await, policy);
}

#[tokio::test]
async fn the_record_of_a_dropped_inbox_goes_when_another_inbox_takes_its_name() {
    let scenario = Scenario::inbox_with(&["--retention=2d", "--ahead=1"]).await;
    scenario.ok(&["init", "--inbox=second", "--ahead=1"]).await;
    let replace = "drop table inbox; alter table second rename to inbox";
    scenario.app.execute(replace).await;
    scenario.run().await;
    assert_eq!(attempt(&scenario.app, "table inboxd.inboxes").await, Ok(1));
}

#[tokio::test]
async fn a_copy_is_named_until_it_is_unmanaged_and_the_inbox_keeps_its_record() {
    for mode in MODES {
        let scenario = Scenario::inbox_with(&[mode, "--ahead=1"]).await;
        create_from_dump(&scenario).await;
        assert_eq!(named(&scenario).await, ["public.inbox_archive"]);

        let records = "select string_agg(policy::text, '') from inboxd.inboxes";
        let before: String = scenario.app.value(records).await;
        scenario.ok(&["unmanage", "--inbox=inbox_archive"]).await;
        assert_eq!(scenario.app.value::<String>(records).await, before);
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
async fn an_inbox_that_is_unmanaged_right_after_a_move_still_finds_duplicates() {
    let scenario = Scenario::second_day().await;
    let migration = "create schema shop; alter table inbox set schema shop";
    scenario.app.execute(migration).await;
    scenario.ok(&["unmanage", "--inbox=shop.inbox"]).await;

    let duplicate = insert_id(later_message_id(0, 1)).replace("inbox", "shop.inbox");
    assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
    assert_takes_message(&scenario, "shop.inbox", 1).await;
    assert_no_inbox(&scenario).await;
}

#[tokio::test]
async fn a_line_that_somebody_has_added_to_a_comment_stays_and_keeps_no_inbox_alive() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let partition = format!("inboxd_partitions.{FIRST_PARTITION}");
    let comment = format!("obj_description('{partition}'::regclass)");
    let add_line = format!(
        "do $$ begin execute format('comment on table {partition} is %L', {comment} || e'\\nMine');
         end $$"
    );
    scenario.app.execute(&add_line).await;

    scenario.ok(&UNMANAGE).await;
    assert_no_inbox(&scenario).await;
    let left: String = scenario.app.value(&format!("select {comment}")).await;
    assert_eq!(left, "Mine");
}

#[tokio::test]
async fn a_hold_that_is_placed_meanwhile_makes_unmanage_fail() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.skip_days(1);
    // The command stops before it has locked the partition of the second day.
    let gate = Gate::before_ddl(&scenario, "current_query() ~ 'unmanage public'").await;
    let unmanage = gate.stop(scenario.inboxd(&UNMANAGE)).await;
    scenario.ok(&["hold", "2027-03-02"]).await;
    gate.open().await;

    unmanage.await.unwrap().fails(1, "has changed meanwhile");
    scenario.ok(&["release", "2027-03-02"]).await;
}
