//! Two published packages of `docs/frameworks.md`, run unchanged by the drivers in `packages/`.
//! django-outbox-pattern works on an inbox. idemkit names a conflict target, so it would fail.

use std::{path::Path, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::timeout,
};

use crate::support::{Database, PATIENCE, scenario::Scenario, succeeded};

const DRIVERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compatibility/packages");
const PYTHON_PACKAGES: &str = "/var/tmp/inboxd-python-packages";

fn driver(file: &str, database: &Database) -> Command {
    let mut python = Command::new("python3");
    python
        .arg(Path::new(DRIVERS).join(file))
        .env("DATABASE_URL", &database.url)
        .env("PYTHONPATH", PYTHON_PACKAGES)
        .kill_on_drop(true);
    python
}

/// Runs a driver, which must succeed, and returns what it prints.
async fn run(driver: &mut Command) -> String {
    let output = timeout(PATIENCE, driver.output()).await;
    succeeded(output.expect("the driver ends").unwrap())
}

async fn is_ordinary(scenario: &Scenario, table: &str) -> bool {
    let query = format!("select relkind = 'r' from pg_class where oid = '{table}'::regclass");
    scenario.app.value(&query).await
}

/// Delivers message `new` twice to django-outbox-pattern, and then all earlier messages.
async fn assert_only_the_new_message_is_processed(scenario: &Scenario, new: usize) {
    let messages = [new, new].into_iter().chain(0..new);
    let mut consumer = driver("outbox_pattern.py", &scenario.app);
    consumer
        .args(messages.map(|number| number.to_string()))
        .envs(scenario.server.clock.environment());
    let expected = format!("processed\n{}", "skipped\n".repeat(new + 1));
    assert_eq!(run(&mut consumer).await, expected, "message {new}");
}

#[tokio::test]
async fn django_outbox_pattern_processes_each_message_once_for_three_days() {
    let scenario = Scenario::empty().await;
    assert_only_the_new_message_is_processed(&scenario, 0).await;

    let adopt = "adopt --yes --watch=0s --inbox received --key msg_id --accept-differences";
    scenario.ok(&adopt.split(' ').collect::<Vec<_>>()).await;
    assert!(!is_ordinary(&scenario, "received").await);
    assert_only_the_new_message_is_processed(&scenario, 1).await;

    for day_number in 1..=3 {
        scenario.live_days(1).await;
        assert_only_the_new_message_is_processed(&scenario, 1 + day_number).await;
    }
    // The adopted table takes the rows of two days. Each later day has a partition of its own.
    let rows = "select count(*) = 5 and count(distinct tableoid) = 3 from received";
    assert!(scenario.app.value::<bool>(rows).await);
}

#[tokio::test]
async fn the_table_of_idemkit_is_refused_with_one_message_every_8_seconds() {
    let scenario = Scenario::empty().await;
    run(driver("idemkit_consumer.py", &scenario.app).arg("init")).await;
    let role = "create role payments login; grant all on idemkit_records to payments";
    scenario.admin.execute(role).await;

    let mut consumer = driver("idemkit_consumer.py", &scenario.admin.as_role("payments"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(consumer.stdout.take().unwrap()).lines();
    let first_line = timeout(PATIENCE, lines.next_line()).await.unwrap().unwrap();
    assert_eq!(first_line.as_deref(), Some("working"));

    // The consumer has just begun a pause, which is the hardest moment to start.
    let adopt = [
        "adopt",
        "--yes",
        "--retention=7d",
        "--inbox=idemkit_records",
    ];
    let refusal = scenario.inboxd(&adopt).without_test_defaults().run().await;
    refusal.fails(1, "conflict target");
    refusal.fails(1, "payments");
    assert!(is_ordinary(&scenario, "idemkit_records").await);

    drop(consumer.stdin.take());
    let status = timeout(PATIENCE, consumer.wait()).await.unwrap().unwrap();
    assert!(status.success(), "the consumer has had an error");
}
