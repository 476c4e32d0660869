//! A removal that has been stuck for a week is `failing`. A partition that is meant to stay is not.

use chrono::TimeDelta;
use serde_json::Value;

use crate::support::{
    Service,
    scenario::{
        FIRST_DAY, FIRST_PARTITION, GUARDED, Scenario, UUIDV7, commit, insert_id, later_message_id,
    },
};

/// An inbox whose next run removes the first partition.
async fn first_partition_due(mode: &str) -> Scenario {
    let scenario = Scenario::inbox_with(&[mode, "--retention=1d", "--removal-delay=0s"]).await;
    scenario.live_days(1).await;
    scenario.skip_days(1);
    scenario
}

async fn add_dependent_view(scenario: &Scenario) {
    let view = format!("create view dependent as table {FIRST_PARTITION}");
    scenario.app.execute(&view).await;
}

/// Starts a service with this schedule, and returns it with its status after its first run.
async fn serve(scenario: &Scenario, cron: &str) -> (Service, Value) {
    let started = scenario.server.clock.now();
    let config = format!("observer.interval = '300ms'\nschedule.cron = '{cron}'");
    let service = scenario.inboxd(&["serve"]).config(&config).start();
    let status = service.status_after("/last_run/started_at", started).await;
    (service, status)
}

#[tokio::test]
async fn a_stuck_removal_fails_run_and_status_after_a_week_but_no_deployment() {
    let scenario = first_partition_due(GUARDED).await;
    add_dependent_view(&scenario).await;
    for days in [0, 6] {
        scenario.skip_days(days);
        assert_eq!(scenario.run().await.json()["status"]["status"], "warning");
    }

    scenario.skip_days(1);
    for (command, code) in [("run", 1), ("status", 2), ("init", 0), ("repair", 0)] {
        let output = scenario.inboxd(&[command]).run().await;
        assert_eq!(output.code, Some(code), "{output:?}");
        for part in ["FAILING", "dependent", "stuck since Wed 3 Mar", "Fix the"] {
            assert!(output.stdout.contains(part), "{part} in {output:?}");
        }
    }
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=1d"])
        .await;
    let listed = scenario.ok(&["partitions"]).await.stdout;
    assert!(listed.contains(FIRST_PARTITION), "{listed}");

    // This run has no record of the failure.
    scenario.ok(&["init", "--inbox=other"]).await;
    assert_eq!(scenario.inboxd(&["status"]).run().await.code, Some(2));

    // Only a test insert can find this fault.
    let message = insert_id(later_message_id(9, 2));
    let fault =
        "alter table inbox add constraint fault check (1 / (length(topic) - 4) = 0) not valid";
    scenario.app.execute(&format!("{message}; {fault}")).await;
    let status = scenario.inboxd(&["status"]).run().await.stdout;
    assert!(status.contains("division by zero"), "{status}");

    let cure = "alter table inbox drop constraint fault; drop view dependent";
    scenario.app.execute(cure).await;
    assert_eq!(scenario.run().await.json()["status"]["status"], "healthy");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_forgotten_transaction_fails_healthz_after_a_week_despite_restarts() {
    let case = async |mode| {
        let scenario = first_partition_due(mode).await;
        let read = "set application_name = culprit; select count(*) from inbox";
        let forgotten = scenario.open_transaction(read).await;
        for (days, code) in [(0, 200), (4, 200), (3, 503)] {
            scenario.skip_days(days);
            let (service, status) = serve(&scenario, "*/10 * * * *").await;
            assert_eq!(
                service.send("GET", "/healthz").await.status(),
                code,
                "{status}"
            );
            assert_eq!(service.send("GET", "/readyz").await.status(), 200);
            let problem = &status["problems"][0];
            assert_eq!(problem["kind"], "removal", "{status}");
            assert!(
                problem["detail"].to_string().contains("culprit"),
                "{problem}"
            );
        }

        commit(forgotten).await;
        let (service, _) = serve(&scenario, "*/10 * * * *").await;
        service.wait_for_status("healthy").await;
        assert!(!scenario.exists(FIRST_PARTITION).await);
    };
    tokio::join!(case(GUARDED), case(UUIDV7));
}

#[tokio::test]
#[ignore = "slow"]
async fn the_cron_line_of_the_docs_reports_a_foreign_key_which_fails_the_run_after_a_week() {
    let page = include_str!("../../../docs/operations.md");
    let line = page
        .lines()
        .find_map(|line| line.strip_prefix("5 0 * * * "));
    let script = format!("set +e; exec 2>&1; {}", line.unwrap());
    let scenario = first_partition_due(UUIDV7).await;
    let mail = async || String::from_utf8(scenario.shell(&script, &[]).await.stdout).unwrap();

    scenario
        .app
        .execute("create table orders (id uuid references inbox)")
        .await;
    assert!(mail().await.contains("\nWARNING inbox: a foreign key"));
    scenario.skip_days(7);
    assert!(mail().await.contains("\nFAILING inbox: a foreign key"));
    assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
    scenario.ok(&["init"]).await;

    scenario.app.execute("drop table orders").await;
    assert_eq!(mail().await, "");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_hold_each_pause_and_keep_while_start_the_week_again() {
    let scenario = first_partition_due(GUARDED).await;
    add_dependent_view(&scenario).await;
    let interruptions: [(&[&str], i64, &[&str]); 4] = [
        (&["hold", FIRST_DAY], 30, &["release", FIRST_DAY]),
        (&["pause", "--for=3d"], 2, &["resume"]),
        (&["pause", "--for=1d"], 2, &["run"]),
        (&["policy", "--keep-while=true"], 8, &["run"]),
    ];
    for (begin, days, end) in interruptions {
        assert_eq!(scenario.run().await.failures().len(), 1);
        scenario.skip_days(6);
        scenario.ok(begin).await;
        scenario.skip_days(days);
        scenario.ok(end).await;
    }
    scenario.skip_days(8);
    assert_eq!(scenario.run().await.json()["status"]["status"], "warning");
}

#[tokio::test]
#[ignore = "slow"]
async fn one_failure_is_not_failing_after_an_outage_or_while_the_schedule_is_awaited() {
    let scenario = first_partition_due(GUARDED).await;
    add_dependent_view(&scenario).await;
    assert_eq!(scenario.run().await.failures().len(), 1);
    scenario.app.execute("drop view dependent").await;

    scenario.skip_days(40);
    let (_service, status) = serve(&scenario, "0 3 * * 0").await;
    assert_eq!(status["problems"][0]["kind"], "removal", "{status}");
    assert_eq!(status["status"], "warning");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dump_that_blocks_the_removal_each_night_is_never_failing() {
    let scenario = first_partition_due(UUIDV7).await;
    for _ in 0..9 {
        let lock = "set application_name = pg_dump; lock inbox in access share mode";
        let dump = scenario.open_transaction(lock).await;
        assert_eq!(scenario.run().await.failures().len(), 1);
        scenario.server.clock.step(TimeDelta::hours(5));
        commit(dump).await;
        assert_eq!(scenario.run().await.done("drop").len(), 1);
        scenario.server.clock.step(TimeDelta::hours(19));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn after_a_much_shorter_retention_the_week_begins_with_the_first_failure() {
    let scenario = Scenario::inbox_with(&["--retention=90d"]).await;
    add_dependent_view(&scenario).await;
    scenario.live_days(1).await;
    scenario.skip_days(80);
    scenario.ok(&["policy", "--retention=7d"]).await;
    scenario.live_days(3).await;
    assert_eq!(scenario.run().await.failures().len(), 1);
}

#[tokio::test]
async fn the_remedy_for_a_removal_that_meets_a_backup_offers_a_run_and_another_schedule() {
    let scenario = first_partition_due(UUIDV7).await;
    let lock = "set application_name = pg_dump; lock inbox in access share mode";
    let dump = scenario.open_transaction(lock).await;
    let remedy = scenario.run().await.json()["status"]["problems"][0]["remedy"].to_string();
    assert!(remedy.contains("backup, change schedule.cron"), "{remedy}");

    commit(dump).await;
    scenario.follow_remedy().await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}
