//! The example consumers in other languages, each run as its users run it.

use std::path::Path;

use chrono::TimeDelta;
use tokio::process::Command;
use uuid::Uuid;

use crate::support::{Database, Server, inboxd};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");

/// The command lines of all examples. Node looks for packages beside the file, so `folder` holds a
/// copy.
fn consumers(folder: &Path) -> [Command; 4] {
    let command = |program: &str, arguments: &[&str], file: String| {
        let mut command = Command::new(program);
        command.args(arguments).arg(file).kill_on_drop(true);
        command
    };
    let mut go = command("go", &["run"], format!("{EXAMPLES}/consumer.go"));
    go.env("GO111MODULE", "off")
        .env("GOPATH", "/usr/share/gocode");
    let mut python = command("python3", &[], format!("{EXAMPLES}/consumer.py"));
    python.env("PYTHONPATH", "/var/tmp/inboxd-python");
    let node = command("node", &[], format!("{}/consumer.mjs", folder.display()));
    let driver = ["-cp", "/usr/share/java/postgresql.jar"];
    let java = command("java", &driver, format!("{EXAMPLES}/Consumer.java"));
    [go, python, node, java]
}

/// Delivers messages to a consumer and returns the lines that it prints.
async fn deliver(consumer: &mut Command, database: &Database, messages: &[Uuid]) -> Vec<String> {
    let jdbc_url = database
        .url
        .replace("postgres://postgres@", "jdbc:postgresql://")
        + "&user=postgres";
    consumer
        .args(messages.iter().map(Uuid::to_string))
        .env("DATABASE_URL", &database.url)
        .env("JDBC_DATABASE_URL", jdbc_url);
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

    let messages = [0; 4].map(|_| Uuid::new_v4());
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
