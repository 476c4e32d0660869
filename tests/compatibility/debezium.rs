//! Debezium's own connector captures a table through its adoption, with the recipe of
//! docs/replication.md.

use std::{fs::File, process::Stdio};

use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::support::{Server, eventually, scenario::Scenario, succeeded};

const JARS: &str = "/var/tmp/inboxd-debezium/*";
const MAIN_CLASS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/compatibility/debezium/Capture.java"
);

/// A stepped clock would end the connector's connection.
const SERVER_SETTINGS: [(&str, &str); 2] = [("wal_level", "logical"), ("wal_sender_timeout", "0")];

/// The connector before the recipe. It creates its default publication, which is for all tables.
const USUAL_SETTINGS: &str = "
name=shop
connector.class=io.debezium.connector.postgresql.PostgresConnector
plugin.name=pgoutput
database.hostname=127.0.0.1
database.user=postgres
database.dbname=postgres
topic.prefix=shop
table.include.list=public.processed_events,public.orders
offset.storage=org.apache.kafka.connect.storage.FileOffsetBackingStore
offset.storage.file.filename=offsets
converter.schemas.enable=false
";

struct Connector {
    process: Child,
    folder: TempDir,
}

impl Connector {
    /// Starts the connector with its state in `folder`, and waits until it streams.
    async fn start(scenario: &Scenario, folder: TempDir, further_settings: &str) -> Self {
        let port = scenario.server.port;
        let settings = format!("{USUAL_SETTINGS}database.port={port}\n{further_settings}");
        std::fs::write(folder.path().join("connector.properties"), settings).unwrap();
        let log = File::create(folder.path().join("log")).unwrap();
        let process = Command::new("setpriv")
            .args(["--pdeathsig=KILL", "java"])
            // The quick compiler alone starts in half the CPU time.
            .args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"])
            .args(["-cp", JARS, MAIN_CLASS])
            .current_dir(&folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .unwrap();

        let mut connector = Self { process, folder };
        let is_streaming = "select exists (select from pg_stat_replication
            where state = 'streaming')";
        eventually("the connector's start", async || {
            connector.assert_is_running();
            scenario
                .admin
                .value::<bool>(is_streaming)
                .await
                .then_some(())
        })
        .await;
        connector
    }

    async fn stop(mut self, scenario: &Scenario) -> TempDir {
        // It may have crashed already.
        let _ = self.process.kill().await;
        let is_free = "select from pg_replication_slots where not active";
        scenario.wait_for(is_free).await;
        self.folder
    }

    /// Waits for an event, and returns all events so far, each as `TOPIC KEY OPERATION`.
    async fn wait_for(&mut self, event: &str) -> Vec<String> {
        eventually(event, async || {
            self.assert_is_running();
            let text = self.read("events");
            let whole_lines = text
                .split_inclusive('\n')
                .filter(|line| line.ends_with('\n'));
            let events: Vec<String> = whole_lines.map(summary).collect();
            events.iter().any(|found| found == event).then_some(events)
        })
        .await
    }

    fn assert_is_running(&mut self) {
        let has_ended = self.process.try_wait().unwrap().is_some();
        assert!(!has_ended, "the connector has ended: {}", self.read("log"));
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(file)).unwrap()
    }
}

fn summary(line: &str) -> String {
    let event: Value = serde_json::from_str(line).unwrap();
    let topic = event["topic"].as_str().unwrap();
    let operation = event["value"]["op"].as_str().unwrap_or("tombstone");
    format!("{topic} {} {operation}", event["key"])
}

/// The event with an operation such as `c` for "create", or `r` for a row of a snapshot.
fn event(id: &str, operation: &str) -> String {
    format!(r#"shop.public.processed_events {{"event_id":"{id}"}} {operation}"#)
}

/// The block of code in the recipe that contains this text.
fn recipe(text: &str) -> &'static str {
    let page = include_str!("../../docs/replication.md");
    let (_, section) = page.split_once("\n## Debezium").unwrap();
    let mut blocks = section.split("```").skip(1).step_by(2);
    let block = blocks.find(|block| block.contains(text)).unwrap();
    let (_language, code) = block.split_once('\n').unwrap();
    code
}

async fn deliver(scenario: &Scenario, id: &str) {
    let insert = format!("insert into processed_events values ('{id}') on conflict do nothing");
    scenario.app.execute(&insert).await;
}

/// An ordinary table that Debezium captures with its default publication.
async fn captured_table() -> (Scenario, Connector) {
    let scenario = Scenario::on(Server::start(&SERVER_SETTINGS)).await;
    let tables = "create table processed_events (event_id text primary key);
        create table orders (id int primary key)";
    scenario.app.execute(tables).await;

    let mut connector = Connector::start(&scenario, tempfile::tempdir().unwrap(), "").await;
    deliver(&scenario, "before").await;
    connector.wait_for(&event("before", "c")).await;
    (scenario, connector)
}

/// Runs the script of the recipe that contains this text.
async fn follow(scenario: &Scenario, text: &str) {
    let variables = [("PUBLISHER", &*scenario.admin.url), ("INBOXD_WATCH", "0s")];
    succeeded(scenario.shell(recipe(text), &variables).await);
}

/// New messages and duplicates arrive with the table's topic and key, and nothing is reported.
async fn assert_captures_four_days(scenario: &Scenario, connector: &mut Connector) {
    let mut expected = Vec::new();
    for ordinal in ["first", "second", "third", "fourth"] {
        deliver(scenario, ordinal).await;
        expected.push(event(ordinal, "c"));
        scenario.live_days(1).await;
    }
    for duplicate in ["first", "third"] {
        deliver(scenario, duplicate).await;
        expected.extend(["d", "tombstone", "c"].map(|operation| event(duplicate, operation)));
    }
    scenario.app.execute("insert into orders values (1)").await;
    let order = r#"shop.public.orders {"id":1} c"#;
    expected.push(order.to_owned());

    // The restart may have repeated the events from before.
    let mut events = connector.wait_for(order).await;
    events.retain(|event| !event.contains("before"));
    assert_eq!(events, expected);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn debezium_keeps_its_topic_and_its_key_through_the_adoption_and_on_later_days() {
    let (scenario, connector) = captured_table().await;
    follow(&scenario, "create publication").await;
    let state = connector.stop(&scenario).await;
    let mut connector = Connector::start(&scenario, state, recipe("message.key.columns")).await;
    follow(&scenario, "inboxd adopt").await;
    assert_captures_four_days(&scenario, &mut connector).await;
}

#[tokio::test]
async fn debezium_that_was_not_prepared_for_the_adoption_is_reported_and_catches_up() {
    let (scenario, connector) = captured_table().await;
    follow(&scenario, "inboxd adopt").await;
    deliver(&scenario, "before the remedy").await;
    scenario.live_days(2).await;
    deliver(&scenario, "before the remedy, on a new day").await;
    let problem = "processed_events: a subscriber cannot follow the publication dbz_publication";
    assert_eq!(scenario.problems().await, [problem]);

    connector.stop(&scenario).await;
    follow(&scenario, "create publication").await;
    follow(&scenario, "pg_drop_replication_slot").await;
    let no_offsets = tempfile::tempdir().unwrap();
    let mut connector =
        Connector::start(&scenario, no_offsets, recipe("message.key.columns")).await;
    for skipped in ["before the remedy", "before the remedy, on a new day"] {
        connector.wait_for(&event(skipped, "r")).await;
    }
    assert_captures_four_days(&scenario, &mut connector).await;
}
