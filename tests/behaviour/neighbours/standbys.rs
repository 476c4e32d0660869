//! A standby replays the exclusive lock of a removal, which would cancel a dump that runs there.

use chrono::TimeDelta;

use crate::support::{
    scenario::{FIRST_PARTITION, Scenario, commit},
    standby::{Standby, WAITING},
};

const FILTERS: &str = "select count(*) from pg_class where relname ~ '^inbox_filter_[0-9]+$'";
const WARNING: &str = "inbox: removals are waiting for a standby";

/// An inbox whose first partition is removed by tomorrow's run, and a table that fills a pipe.
async fn first_partition_due_tomorrow() -> Scenario {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    let large = "create table orders as select repeat('x', 1000) from generate_series(1, 2000)";
    scenario.app.execute(large).await;
    scenario.live_days(1).await;
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dump_over_midnight_postpones_removals_and_nothing_else() {
    let scenario = first_partition_due_tomorrow().await;
    let standby = Standby::of(&scenario.server, &scenario.admin, None).await;
    let dump = standby.dump().await;

    scenario.skip_days(1);
    let run = tokio::spawn(scenario.inboxd(&["run", "--json"]).run());
    scenario.wait_for(WAITING).await;
    assert!(scenario.exists("inbox_2027_03_10").await);
    assert_eq!(scenario.admin.value::<i64>(FILTERS).await, 2);

    let run = run.await.unwrap().success();
    let steps = ["create inbox_2027_03_10", "open inbox", "filter inbox"];
    assert_eq!(run.steps(), steps);
    assert_eq!(run.failures(), [""; 0]);
    assert!(run.stdout.contains("postponed"), "{run:?}");
    assert_eq!(scenario.problems().await, [""; 0]);

    // A repair does not wait for the standby, so it leaves the removals to a later run.
    let repair = scenario.ok(&["repair", "--json"]).await;
    assert_eq!(repair.steps(), ["filter inbox"]);
    assert!(!repair.stdout.contains("postponed"), "{repair:?}");

    standby.catch_up(&scenario.admin).await;
    let dump = dump.wait_with_output().await.unwrap();
    assert!(dump.status.success() && !standby.has_cancelled_a_query());

    // With a weekly schedule, one postponed run is no warning, and the next run checks again.
    scenario.skip_days(7);
    assert!(!scenario.problems().await.contains(&WARNING.to_owned()));
    let report = standby.open_report("select from inbox").await;
    let run = tokio::spawn(scenario.inboxd(&["run", "--json"]).run());
    scenario.wait_for(WAITING).await;
    commit(report).await;
    assert_eq!(
        run.await.unwrap().success().done("drop")[0],
        FIRST_PARTITION
    );
    standby.catch_up(&scenario.admin).await;
    assert!(!standby.has_cancelled_a_query());
    assert_eq!(scenario.admin.value::<i64>(FILTERS).await, 1);
    let postponed = "select count(postponed_since) from inboxd.inboxes";
    assert_eq!(scenario.admin.value::<i64>(postponed).await, 0);
}

/// The dump begins during the wait, as when it has the same schedule as inboxd.
#[tokio::test]
#[ignore = "slow"]
async fn a_standby_that_is_never_idle_ends_in_a_warning_and_then_in_the_removal() {
    let scenario = first_partition_due_tomorrow().await;
    let standby = Standby::of(&scenario.server, &scenario.admin, Some("standby")).await;
    let earlier_query = standby.open_report("select").await;

    scenario.skip_days(1);
    let run = tokio::spawn(scenario.inboxd(&["run", "--json"]).run());
    scenario.wait_for(WAITING).await;
    standby.catch_up(&scenario.admin).await;
    let _dump = standby.dump().await;
    commit(earlier_query).await;
    assert_eq!(run.await.unwrap().success().done("detach"), [""; 0]);
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario.server.clock.step(TimeDelta::hours(23));
    scenario.run().await;
    assert!(!scenario.problems().await.contains(&WARNING.to_owned()));
    scenario.server.clock.step(TimeDelta::hours(1));
    assert!(scenario.problems().await.contains(&WARNING.to_owned()));
    assert!(!standby.has_cancelled_a_query());

    // A lock at the moment of the first attempt does not start the two days again.
    scenario.skip_days(1);
    let lock = format!("lock {FIRST_PARTITION} in share update exclusive mode");
    let vacuum = scenario.open_transaction(&lock).await;
    let blocked = scenario.inboxd(&["run", "--json"]).run().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await, "{blocked:?}");
    commit(vacuum).await;

    let dropped = scenario.run().await.done("drop");
    assert_eq!(dropped[0], FIRST_PARTITION);
    assert_eq!(scenario.problems().await, [""; 0]);
    standby.catch_up(&scenario.admin).await;
    assert!(standby.has_cancelled_a_query());
}

/// Each postponed run waits 30 seconds, so CI has only two. `EVERY_DAY=1` has one on each day.
#[tokio::test]
#[ignore = "slow"]
async fn a_blocked_removal_is_failing_after_a_week_although_the_standby_is_busy_at_times() {
    let scenario = first_partition_due_tomorrow().await;
    let standby = Standby::of(&scenario.server, &scenario.admin, None).await;
    let forgotten = scenario.open_transaction("select from inbox").await;
    let status_after_run = async || {
        let run = scenario.inboxd(&["run", "--json"]).run().await;
        run.json()["status"]["status"].take()
    };

    let step = if std::env::var_os("EVERY_DAY").is_some() {
        1
    } else {
        7
    };
    scenario.skip_days(1);
    for day in (0..=7).step_by(step) {
        let expected = if day < 7 { "warning" } else { "failing" };
        assert_eq!(status_after_run().await, expected, "day {day}");

        standby.catch_up(&scenario.admin).await;
        let report = standby.open_report("select from orders").await;
        assert_eq!(status_after_run().await, expected, "day {day}, postponed");
        let postponed = "select count(postponed_since) from inboxd.inboxes";
        assert_eq!(scenario.admin.value::<i64>(postponed).await, 1);
        commit(report).await;
        scenario.skip_days(step as i64);
    }

    commit(forgotten).await;
    assert_eq!(status_after_run().await, "healthy");
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn the_dry_runs_of_adoption_and_undo_say_that_they_do_not_wait_for_a_standby() {
    let scenario = Scenario::inbox().await;
    let table = "create table events (id uuid primary key)";
    scenario.app.execute(table).await;
    let notes = async || {
        let mut count = 0;
        for command in [
            ["adopt", "--dry-run", "--inbox=events", "--retention=7d"],
            ["adopt", "--dry-run", "--inbox=inbox", "--undo"],
        ] {
            count += scenario
                .ok(&command)
                .await
                .stdout
                .matches("a standby")
                .count();
        }
        count
    };
    assert_eq!(notes().await, 0);
    let _standby = Standby::of(&scenario.server, &scenario.admin, None).await;
    assert_eq!(notes().await, 2);
}

#[tokio::test]
async fn no_vacuum_truncates_a_table_that_inboxd_writes_to() {
    let scenario = Scenario::inbox().await;
    let truncated = "select array(
        select relname::text from pg_class
        where relnamespace = 'inboxd'::regnamespace and relkind = 'r' and exists (
          select from pg_class as part where part.oid in (pg_class.oid, pg_class.reltoastrelid)
            and ('vacuum_truncate=false' = any (part.reloptions)) is not true))";
    assert_eq!(
        scenario.admin.value::<Vec<String>>(truncated).await,
        [""; 0]
    );
}
