//! A partition stays if the reason to keep it arrives after a run has planned its removal.

use crate::support::{
    Output, Program,
    gate::{Gate, StoppedRun, start_command},
    scenario::{FIRST_DAY, FIRST_PARTITION, Scenario, commit},
};

/// An inbox whose next run creates one partition, and drops the first, which is detached already.
async fn first_partition_detached() -> Scenario {
    let scenario = Scenario::first_partition_due().await;
    let view = format!("create view report as table {FIRST_PARTITION}");
    scenario.app.execute(&view).await;
    assert_eq!(scenario.run().await.done("detach"), [FIRST_PARTITION]);
    scenario.app.execute("drop view report").await;
    scenario.skip_days(1);
    scenario
}

/// A run that waits for a lock long enough for the test to release it.
fn patient_run(scenario: &Scenario) -> Program {
    let run = scenario.inboxd(&["run", "--json"]);
    run.config("schedule.lock_timeout = '10s'")
}

/// Makes sure that the run has tried the removal.
#[track_caller]
fn assert_refused(run: &Output, reason: &str) {
    assert!(run.failures().concat().contains(reason), "{run:?}");
}

#[tokio::test]
async fn a_partition_stays_if_its_comment_is_replaced_while_the_drop_waits() {
    // Under REPEATABLE READ, the check would use a snapshot from before its wait.
    for level in ["read committed", "repeatable read"] {
        let scenario = first_partition_detached().await;
        let default = format!("alter role app set default_transaction_isolation = '{level}'");
        scenario.admin.execute(&default).await;

        let comment = format!("comment on table {FIRST_PARTITION} is 'mine'");
        let comment = scenario.open_transaction(&comment).await;
        let run = start_command(&scenario, patient_run(&scenario)).await;
        commit(comment).await;
        let run = run.await.unwrap();
        assert!(scenario.exists(FIRST_PARTITION).await, "{level}");
        assert_refused(&run, "no longer managed by inboxd");
    }
}

#[tokio::test]
async fn a_partition_stays_if_a_pause_is_being_stored_when_its_removal_begins() {
    let scenario = Scenario::first_partition_due().await;
    let gate = Gate::new(&scenario).await;
    let trigger = "
        create function stop_pause() returns trigger language plpgsql
            as 'begin perform public.gate(); return null; end';
        create trigger stop_pause after insert on inboxd.pause execute function stop_pause()";
    scenario.app.execute(trigger).await;

    let pause = gate.stop(scenario.inboxd(&["pause", "--for=1h"])).await;
    let run = start_command(&scenario, patient_run(&scenario)).await;
    gate.open().await;
    pause.await.unwrap().success();
    let run = run.await.unwrap();
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    assert_refused(&run, "maintenance is paused");
}

#[tokio::test]
async fn a_partition_stays_if_somebody_attaches_it_again_before_its_drop() {
    let scenario = first_partition_detached().await;
    let run = StoppedRun::before_ddl(&scenario, "tg_tag = 'CREATE TABLE'").await;
    let attach = format!(
        "alter table inbox attach partition {FIRST_PARTITION}
         for values from ('2027-03-01') to ('2027-03-02')"
    );
    scenario.app.execute(&attach).await;
    let run = run.finish().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    assert_refused(&run, "has changed since the plan was made");
}

#[tokio::test]
async fn a_partition_comes_back_if_a_row_begins_to_match_keep_while_during_the_detach() {
    let scenario = Scenario::inbox_with(&[
        "--retention=1d",
        "--removal-delay=0s",
        "--keep-while=topic = 'open'",
    ])
    .await;
    scenario.live_days(1).await;
    scenario.skip_days(1);

    let run = StoppedRun::before_ddl(&scenario, "current_query() ~ 'detach partition'").await;
    let reopen = "update inbox set topic = 'open'";
    scenario.app.execute(reopen).await;
    run.finish().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);

    // While it is detached, workers do not see its rows, and its duplicates are accepted.
    assert_eq!(scenario.run().await.done("detach"), [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_message_that_came_again_before_a_hold_brought_its_partition_back_is_reported() {
    let scenario = first_partition_detached().await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.ok(&["hold", FIRST_DAY]).await;
    scenario.inboxd(&["run"]).run().await;
    let problems = scenario.problems().await;
    assert_eq!(problems, ["inbox: 1 message was accepted twice"]);
}
