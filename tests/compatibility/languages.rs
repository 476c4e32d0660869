//! The examples in Python and JavaScript, each run as its users run it. Those in Go and Java need
//! Kafka, and are in `broker/kafka/other_languages.rs`.

use std::path::Path;

use chrono::TimeDelta;
use tokio::process::Command;
use uuid::Uuid;

use crate::support::{
    Database, Server, inboxd,
    scenario::{Scenario, message_id},
};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");

/// The command lines of all examples. Node looks for packages beside the file, so `folder` holds a
/// copy.
fn consumers(folder: &Path) -> [Command; 2] {
    let command = |program: &str, file: String| {
        let mut command = Command::new(program);
        command.arg(file).kill_on_drop(true);
        command
    };
    let mut python = command("python3", format!("{EXAMPLES}/consumer.py"));
    python.env("PYTHONPATH", "/var/tmp/inboxd-python");
    let node = command("node", format!("{}/consumer.mjs", folder.display()));
    [python, node]
}

/// Delivers messages to a consumer and returns the lines that it prints.
async fn deliver(consumer: &mut Command, database: &Database, messages: &[Uuid]) -> Vec<String> {
    consumer
        .args(messages.iter().map(Uuid::to_string))
        .env("DATABASE_URL", &database.url);
    let output = consumer.output().await.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{consumer:?}: {errors}");
    String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
async fn consumers_in_other_languages_process_a_message_once_also_if_it_comes_again_the_next_day() {
    let server = Server::start(&[]);
    let database = server.database().await;
    inboxd(&database, &["init"])
        .clock(&server.clock)
        .run()
        .await
        .success();
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(
        format!("{EXAMPLES}/consumer.mjs"),
        folder.path().join("consumer.mjs"),
    )
    .unwrap();
    std::os::unix::fs::symlink(
        "/var/tmp/inboxd-node/node_modules",
        folder.path().join("node_modules"),
    )
    .unwrap();

    let messages = [0; 2].map(|_| Uuid::new_v4());
    for (mut consumer, message) in consumers(folder.path()).into_iter().zip(messages) {
        let printed = deliver(&mut consumer, &database, &[message, message]).await;
        assert_eq!(printed, ["processed", "duplicate"], "{consumer:?}");
    }
    server.clock.step(TimeDelta::days(1));
    for (mut consumer, message) in consumers(folder.path()).into_iter().zip(messages) {
        let printed = deliver(&mut consumer, &database, &[message, Uuid::new_v4()]).await;
        assert_eq!(printed, ["duplicate", "processed"], "{consumer:?}");
    }
}

#[tokio::test]
async fn the_statement_for_batches_returns_the_position_of_each_new_id_once() {
    let page = include_str!("../../docs/consumers.md");
    let (_, section) = page.split_once("### Processing a batch").unwrap();
    let statement = section
        .split("```")
        .nth(1)
        .unwrap()
        .trim_start_matches("sql");

    let scenario = Scenario::inbox().await;
    scenario.live_days(2).await;
    let [stored, new, other] = [1, 0xb, 0xa].map(message_id);
    let ids = format!("'{{{stored},{new:X},{stored},{new},{other:X}}}'");
    let positions: Vec<i32> =
        sqlx::query_scalar(sqlx::AssertSqlSafe(statement.replace("$1", &ids)))
            .fetch_all(&mut scenario.app.connect().await)
            .await
            .unwrap();
    assert_eq!(positions, [2, 5]);
}
