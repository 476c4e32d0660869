//! Whatever protects a partition from removal does not keep it for ever in silence.

use chrono::TimeDelta;

use crate::support::{
    Clock, eventually,
    scenario::{FIRST_DAY, FIRST_PARTITION, Scenario},
};

const OVERDUE: &str = "inbox: a partition is overdue for removal";

/// Starts a service with this schedule, and returns its problems after its first run. The run is
/// not at a scheduled time, so it removes nothing.
async fn serve_briefly(scenario: &Scenario, cron: &str) -> Vec<String> {
    let started = scenario.server.clock.now();
    let config = format!("observer.interval = '200ms'\nschedule.cron = '{cron}'");
    let service = scenario.inboxd(&["serve"]).config(&config).start();
    let status = service.status_after("/last_run/started_at", started).await;
    let problems = status["problems"].as_array().unwrap().iter();
    problems
        .map(|problem| problem["title"].as_str().unwrap().to_owned())
        .collect()
}

/// An inbox whose first partition expired a week ago. No run has taken place since.
async fn long_expired() -> Scenario {
    let scenario = Scenario::inbox_with(&["--retention=1d"]).await;
    scenario.live_days(1).await;
    scenario.skip_days(8);
    scenario
}

#[tokio::test]
async fn a_service_that_never_runs_at_its_scheduled_time_warns_of_overdue_partitions() {
    let scenario = long_expired().await;
    assert_eq!(serve_briefly(&scenario, "0 3 * * 0").await, [""; 0]);
    assert_eq!(scenario.problems().await, [""; 0]);

    assert_eq!(serve_briefly(&scenario, "0 15 * * *").await, [OVERDUE]);
    assert_eq!(scenario.problems().await, [OVERDUE]);
    assert!(scenario.is_attached(FIRST_PARTITION).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_release_or_a_resume_gives_an_overdue_partition_more_time() {
    let release: [&[&str]; 2] = [&["hold", FIRST_DAY], &["release", FIRST_DAY]];
    let resume: [&[&str]; 2] = [&["pause", "--for=1h"], &["resume"]];
    for commands in [release, resume] {
        let scenario = long_expired().await;
        assert_eq!(serve_briefly(&scenario, "0 15 * * *").await, [OVERDUE]);
        for command in commands {
            scenario.ok(command).await;
            assert_eq!(scenario.problems().await, [""; 0], "{command:?}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_resume_counts_without_its_event_and_outlasts_a_clock_that_is_set_back() {
    let scenario = long_expired().await;
    assert_eq!(serve_briefly(&scenario, "0 15 * * *").await, [OVERDUE]);
    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.ok(&["resume"]).await;
    let reword = "update inboxd.events set description = 'reworded'";
    scenario.app.execute(reword).await;
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario.server.clock.step(TimeDelta::hours(12));
    scenario.run().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);

    // The partition is removed although the resume is dated in the future.
    scenario.skip_days(2);
    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.ok(&["resume"]).await;
    scenario.server.clock.step(TimeDelta::hours(-12));
    scenario.run().await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_daily_deployment_with_a_shorter_retention_does_not_stop_removals() {
    let scenario = Scenario::inbox_with(&["--retention=3d"]).await;
    scenario.live_days(1).await;
    scenario.skip_days(3);
    for _ in 0..2 {
        assert!(scenario.is_attached(FIRST_PARTITION).await);
        scenario.server.clock.step(TimeDelta::hours(12));
        let cron_job = scenario.inboxd(&["run"]).env("INBOXD_RETENTION", "3d");
        cron_job.run().await.success();
        scenario.server.clock.step(TimeDelta::hours(12));
        scenario.ok(&["init", "--retention=2d"]).await;
    }
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn a_partition_that_a_wrong_clock_has_closed_is_reported_until_an_operator_corrects_it() {
    let scenario = Scenario::inbox_with(&["--retention=2d", "--removal-delay=0s"]).await;
    scenario.skip_days(1);
    let wrong = Clock::create(&scenario.server.folder, "host");
    wrong.set(scenario.server.clock.now() + TimeDelta::days(365));
    scenario.inboxd(&["run"]).clock(&wrong).run().await;
    let acknowledge = || scenario.inboxd(&["acknowledge", "--clock"]);
    acknowledge().clock(&wrong).run().await.fails(1, "differ");

    scenario.skip_days(3);
    scenario.inboxd(&["run"]).run().await;
    let warning = "inbox: a partition's retention period starts in the future";
    assert_eq!(scenario.problems().await, [warning]);

    scenario.follow_remedy().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    acknowledge().run().await.fails(1, "has no partition");
    scenario.live_days(1).await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    scenario.live_days(1).await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn the_service_removes_partitions_again_after_its_clock_was_far_ahead() {
    let scenario = Scenario::first_partition_due().await;
    let (server, host) = (
        &scenario.server.clock,
        Clock::create(&scenario.server.folder, "host"),
    );
    host.set(server.now() + TimeDelta::days(365));
    let config = "observer.interval = '200ms'\nschedule.cron = '0 15 * * *'";
    let started = server.now();
    let service = scenario
        .inboxd(&["serve"])
        .config(config)
        .clock(&host)
        .start();
    service.status_after("/last_run/started_at", started).await;
    // The wrong clock reaches a time of the schedule.
    let stepped = server.now();
    host.step(TimeDelta::hours(4));
    service.status_after("/last_run/started_at", stepped).await;

    host.set(server.now());
    let has_noticed = async || service.log().contains("clock was set back").then_some(());
    eventually("the service notices the correction", has_noticed).await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);

    // At 16:00, only the schedule itself starts a run that removes partitions.
    server.step(TimeDelta::hours(4));
    host.set(server.now());
    let is_removed = async || (!scenario.exists(FIRST_PARTITION).await).then_some(());
    eventually("the removal", is_removed).await;

    // The wrong clock has closed yesterday. Only an operator can tell that this date is wrong.
    let warning = "inbox: a partition's retention period starts in the future";
    assert_eq!(scenario.problems().await, [warning]);
}

#[tokio::test]
async fn the_grace_period_of_partitions_that_had_expired_begins_with_their_adoption() {
    let scenario = Scenario::inbox_with(&["--partition-by=message_id", "--retention=14d"]).await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    let dry_run = scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--retention=7d",
            "--dry-run",
            "--json",
        ])
        .await;
    for expected in ["due on Tue 2 Mar", "7 existing partitions"] {
        assert!(dry_run.stdout.contains(expected), "{dry_run:?}");
    }

    scenario
        .ok(&["adopt", "--inbox=inbox", "--retention=7d", "--yes"])
        .await;
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario.skip_days(5);
    let problems = scenario.problems().await.join(", ");
    assert!(problems.contains("overdue for removal"), "{problems}");
}
