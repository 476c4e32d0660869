//! An undo loses no row, whatever other sessions do to the partitions before it or meanwhile.

use tokio::task::JoinHandle;

use super::{undo::UNDO, *};
use crate::support::{
    Output,
    filter::without_guard,
    gate::Gate,
    scenario::{commit, insert_on_day},
};

/// An inbox on its second day, with message 1 in its first partition. It has few partitions,
/// because an undo drops them one at a time.
async fn small_inbox() -> Scenario {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.live_days(1).await;
    scenario
}

/// Starts an undo, and runs a load into the first partition between the move of its rows and its
/// detach.
async fn undo_beside_a_late_load(scenario: &Scenario, load: &str) -> JoinHandle<Output> {
    let detaches = "current_query() ~ 'detach partition .*inbox_2027_03_01'";
    let gate = Gate::before_ddl(scenario, detaches).await;
    let undo = gate.stop(scenario.inboxd(&UNDO)).await;
    let first_partition = "table inbox_2027_03_01";
    assert_eq!(attempt(&scenario.app, first_partition).await, Ok(0));

    scenario.admin.execute(load).await;
    assert_eq!(attempt(&scenario.app, first_partition).await, Ok(1));
    gate.open().await;
    undo
}

#[tokio::test]
async fn a_row_that_is_loaded_into_an_emptied_partition_is_moved_too() {
    let scenario = small_inbox().await;
    let row = insert_on_day(2, -1);
    let load = format!("set local session_replication_role = replica; {row}");
    let undo = undo_beside_a_late_load(&scenario, &load).await;
    undo.await.unwrap().success();

    assert!(scenario.admin.is_inbox_ordinary().await);
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(2));
}

#[tokio::test]
async fn a_resumed_undo_moves_the_rows_of_a_partition_that_it_had_left_detached() {
    let scenario = small_inbox().await;
    let fail = "create function fail() returns event_trigger language plpgsql as $$ begin
            if current_query() ~ 'attach partition' then raise 'no attach today'; end if; end $$;
        create event trigger fail on ddl_command_start execute function fail()";
    scenario.admin.execute(fail).await;
    // After a load that it knows of, the undo would begin with a run that attaches the partition.
    let load = without_guard(&insert_on_day(2, -1));
    let undo = undo_beside_a_late_load(&scenario, &load).await;
    undo.await.unwrap().fails(1, "no attach today");
    assert!(!scenario.is_attached("inbox_2027_03_01").await);

    scenario.admin.execute("drop function fail cascade").await;
    scenario.ok(&UNDO).await;
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(2));
}

#[tokio::test]
async fn a_partition_that_is_attached_just_before_the_last_step_is_not_dropped_with_the_inbox() {
    let scenario = small_inbox().await;
    let drops_last_partition = "current_query() ~ 'drop table'
        and (select count(*) = 1 from pg_inherits where inhparent = to_regclass('inbox'))";
    let gate = Gate::before_ddl(&scenario, drops_last_partition).await;
    let undo = gate.stop(scenario.inboxd(&UNDO)).await;

    // The undo cannot see this partition until its last step has the lock.
    let attach = "create table restored (like inbox including all);
        insert into restored (message_id, topic, inbox_day)
            values (gen_random_uuid(), 'test', '2027-02-01');
        alter table inbox attach partition restored
            for values from ('2027-02-01') to ('2027-02-02')";
    let attach = scenario.open_transaction(attach).await;
    gate.open().await;
    scenario
        .wait_for("select from pg_locks where not granted and relation = 'inbox'::regclass")
        .await;
    commit(attach).await;
    let undo = undo.await.unwrap();

    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(2));
    undo.fails(1, "another session has attached a partition");
}

#[tokio::test]
async fn an_undo_does_not_go_on_without_the_messages_of_a_partition_that_was_detached_by_hand() {
    let scenario = small_inbox().await;
    let detach = "alter table inbox detach partition inbox_2027_03_01";
    scenario.app.execute(detach).await;
    let undo = scenario.inboxd(&UNDO).run().await;

    // A run attaches the partition again, but only as long as the table is an inbox.
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    undo.fails(1, "inbox_2027_03_01 was detached by hand");
}
