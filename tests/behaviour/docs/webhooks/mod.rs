//! The designs of `docs/webhooks.md` do each event's work once, whatever befalls their workers.

mod application;
mod guide;

use application::{Application, Mishap};
use guide::{Design, Guide};

use crate::support::{eventually, scenario::attempt, succeeded};

/// The jobs that are left, apart from any that have not had exactly ten attempts.
const FAILED_JOBS: &str = "select array(
    select case attempts when 10 then event_id::int else -1 end from jobs order by 1)";
const FAILED_ROWS: &str = "select array(
    select case attempts when 10 then event_id::int else -1 end from inbox
    where status <> 'done' order by 1)";

/// An application with a design's tables and its inbox.
async fn set_up(design: &Design) -> Application {
    let application = Application::new(design).await;
    succeeded(application.scenario.shell(&design.adopt, &[]).await);
    application
}

/// Asserts that each good event was done once, and that only the others are left.
async fn assert_done_once(application: &Application, left: &str) {
    let (good, bad) = application.good_and_bad_events();
    assert_eq!(application.done_events().await, good);
    assert_eq!(application.scenario.app.value::<Vec<i32>>(left).await, bad);
}

async fn assert_healthy(application: &Application) {
    application.scenario.run().await;
    assert_eq!(application.scenario.problems().await, [""; 0]);
}

/// Lets the retention period and the removal delay of all stored rows pass.
async fn let_rows_expire(application: &Application) {
    application.scenario.live_days(1).await;
    application.scenario.skip_days(31);
    application.scenario.live_days(3).await;
}

#[tokio::test]
async fn with_two_tables_each_event_is_done_once_and_a_failed_job_outlives_its_id() {
    let guide = Guide::read();
    let design = &guide.two_tables;
    let application = set_up(design).await;
    for _ in 0..3 {
        application.pass_midnight(&[design], design, async {}).await;
    }
    application.use_up_attempts(design).await;
    assert_done_once(&application, FAILED_JOBS).await;
    assert_eq!(application.conflicts.get(), 0);
    assert_healthy(&application).await;

    let_rows_expire(&application).await;
    let database = &application.scenario.app;
    assert_eq!(attempt(database, "table inbox").await, Ok(0));
    let (_, failed) = application.good_and_bad_events();
    application.receive_all(&[design], failed).await;

    application.is_fixed.set(true);
    database.psql(&guide.run_failed_jobs).await.unwrap();
    application.use_up_attempts(design).await;
    assert_done_once(&application, FAILED_JOBS).await;
}

#[tokio::test]
async fn with_one_table_each_event_is_done_once_and_a_failed_row_does_not_expire() {
    let design = &Guide::read().one_table;
    let application = set_up(design).await;
    for _ in 0..3 {
        application.pass_midnight(&[design], design, async {}).await;
    }
    application.use_up_attempts(design).await;
    assert_done_once(&application, FAILED_ROWS).await;
    assert!(application.conflicts.get() > 0);
    assert_healthy(&application).await;

    let_rows_expire(&application).await;
    assert_done_once(&application, FAILED_ROWS).await;
}

#[tokio::test]
async fn a_worker_that_marks_a_row_as_busy_and_gives_up_after_40001_leaves_it_busy() {
    let design = &Design {
        claim: "update inbox set status = 'busy' where event_id = (
                  select event_id from inbox where status = 'pending' limit 1 for update skip locked
                ) returning event_id"
            .into(),
        finish: "begin;
                 update inbox set status = 'done' where event_id = $1 returning payload; -- work
                 commit"
            .into(),
        ..Guide::read().one_table
    };
    let mut application = set_up(design).await;
    application.repeats_steps = false;
    for _ in 0..2 {
        application.pass_midnight(&[design], design, async {}).await;
    }

    let busy = "select array(select event_id::int from inbox where status = 'busy')";
    let busy: Vec<i32> = application.scenario.app.value(busy).await;
    let was_redelivered = |event: &i32| Mishap::of(*event) == Mishap::RedeliveredAfterClaim;
    assert!(busy.iter().any(was_redelivered), "{busy:?}");
}

/// Runs a script until it succeeds. It may fail only with the given error.
async fn repeat(application: &Application, script: &str, error: &str) {
    eventually(script, async || {
        let result = application.scenario.app.psql(script).await;
        let check = |message: &String| assert!(message.contains(error), "{message}");
        result.inspect_err(check).ok()
    })
    .await;
}

/// Follows the steps from one table to two, during traffic and over three midnights.
async fn move_to_two_tables(application: &Application, guide: &Guide) {
    let (old, new) = (&guide.one_table, &guide.two_tables);
    let database = &application.scenario.app;
    let move_unfinished = || repeat(application, &guide.move_unfinished, "already moved");

    let (_, create_jobs) = new.create.split_once(';').unwrap();
    let create_jobs = database.execute(create_jobs);
    application.pass_midnight(&[old], old, create_jobs).await;

    let allow_no_payload = async {
        repeat(application, &guide.allow_no_payload, "lock timeout").await;
        move_unfinished().await;
    };
    application
        .pass_midnight(&[old], new, allow_no_payload)
        .await;
    application
        .pass_midnight(&[old, new], new, move_unfinished())
        .await;

    let last_steps = async {
        move_unfinished().await;
        if !database.is_inbox_ordinary().await {
            let script = &guide.remove_keep_while;
            succeeded(application.scenario.shell(script, &[]).await);
        }
        repeat(application, &guide.drop_columns, "lock timeout").await;
    };
    application.pass_midnight(&[new], new, last_steps).await;
}

#[tokio::test]
async fn an_inbox_becomes_two_tables_during_traffic_and_each_event_is_done_once() {
    let guide = Guide::read();
    let application = set_up(&guide.one_table).await;
    move_to_two_tables(&application, &guide).await;

    application.use_up_attempts(&guide.two_tables).await;
    assert_done_once(&application, FAILED_JOBS).await;
    let warnings = application.scenario.problems().await;
    assert!(warnings.contains(&"inbox: keep_while was removed".into()));

    let_rows_expire(&application).await;
    let stored = attempt(&application.scenario.app, "table inbox").await;
    assert_eq!(stored, Ok(0));
    assert_healthy(&application).await;
}

#[tokio::test]
async fn an_ordinary_table_becomes_two_tables_and_then_an_inbox() {
    let guide = Guide::read();
    let design = &guide.two_tables;
    let application = Application::new(&guide.one_table).await;
    move_to_two_tables(&application, &guide).await;

    let adopt = ["adopt", "--inbox=inbox", "--retention=30d", "--watch=0s"];
    let adopt = [&adopt[..], &["--yes"]].concat();
    application.scenario.ok(&adopt).await;
    application.pass_midnight(&[design], design, async {}).await;

    application.use_up_attempts(design).await;
    assert_done_once(&application, FAILED_JOBS).await;
    assert_healthy(&application).await;
}
