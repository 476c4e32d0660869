//! The examples in Go and Java, built and run as their first lines say.

use std::process::Command;

use tempfile::TempDir;

use super::*;
use crate::{
    support::{scenario::Scenario, succeeded},
    toolchains::path,
};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");

/// Runs a script in a copy of an example's folder, and returns that copy.
async fn build(example: &str, script: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut shell = Command::new("nice");
    shell
        .args(["sh", "-ec", &format!(r#"cp -RT "$0" .; {script}"#)])
        .arg(format!("{EXAMPLES}/{example}"))
        .env("PATH", path())
        .env("CGO_ENABLED", "0")
        .current_dir(&folder);
    succeeded(
        spawn_blocking(move || shell.output())
            .await
            .unwrap()
            .unwrap(),
    );
    folder
}

/// An example's broker and database. Order `n` is for `n` cents.
struct Shop {
    broker: Kafka,
    scenario: Scenario,
    orders: usize,
    _node: Node,
}

impl Shop {
    /// Both examples use the same topics and group, so each has its own broker.
    async fn open() -> Self {
        let node = Node::single("");
        let mut broker = Kafka::new(format!("127.0.0.1:{}", node.port));
        broker.prefix = String::new();
        for topic in ["orders", "orders-dlt"] {
            broker.create_topic(topic, PARTITIONS, 1).await;
        }
        let scenario = Scenario::empty().await;
        let schema = include_str!("../../../../examples/schema.sql");
        scenario
            .app
            .execute("alter role app set search_path = public")
            .await;
        scenario.app.execute(schema).await;
        Self {
            broker,
            scenario,
            orders: 0,
            _node: node,
        }
    }

    /// Publishes new orders twice, and as many duplicates of the very first ones.
    async fn publish(&mut self, count: usize) {
        let new = self.orders..self.orders + count;
        self.orders = new.end;
        let order = |id: usize| {
            let payload = format!(r#"{{"customer": "ada", "cents": {id}}}"#);
            Delivery::new("orders", payload).with_header("event-id", id.to_string())
        };
        let ids = new.flat_map(|id| [id, id]).chain(0..count);
        self.broker.publish(&Vec::from_iter(ids.map(order))).await;
    }

    async fn wait_for_invoices(&self) {
        let orders = self.orders;
        let query = format!("select from invoices having count(distinct cents) = {orders}");
        self.scenario.wait_for(&query).await;
    }

    /// Adopts the table while orders arrive, and returns what the command has printed.
    async fn adopt(&mut self) -> String {
        let arguments = [
            "adopt",
            "--inbox=processed_events",
            "--yes",
            "--watch=10s",
            "--lock-timeout=1s",
        ];
        let adoption = tokio::spawn(self.scenario.inboxd(&arguments).run());
        // The program has a time limit.
        while !adoption.is_finished() {
            self.publish(2).await;
            self.wait_for_invoices().await;
        }
        adoption.await.unwrap().success().stderr
    }
}

/// Returns what the adoption has printed.
async fn bills_each_order_once(program: &str, arguments: &[String]) -> String {
    let mut shop = Shop::open().await;
    let start = |shop: &Shop| Child::start(program, arguments, &shop.broker, &shop.scenario.app);
    shop.publish(100).await;
    let mut consumer = start(&shop);
    shop.wait_for_invoices().await;

    let adoption = shop.adopt().await;
    assert!(!adoption.contains("NOT CONFIRMED"), "{adoption}");

    // The original table takes the rows until the second midnight.
    shop.scenario.live_days(1).await;
    shop.publish(100).await;
    shop.scenario.live_days(1).await;
    shop.publish(100).await;
    shop.wait_for_invoices().await;

    // The consumer is killed between its claim and its work.
    let lock = shop.scenario.open_transaction("lock invoices").await;
    shop.publish(100).await;
    let is_waiting = "select from pg_locks where relation = 'invoices'::regclass and not granted";
    shop.scenario.wait_for(is_waiting).await;
    consumer.signal("KILL");
    consumer.ended().await;
    drop(lock);

    // The next one meets an error that outlasts the ten attempts of spring-kafka's default handler,
    // and two malformed records.
    let fail = format!(
        "create sequence attempts; alter table invoices add constraint fail
         check (cents <> {} or nextval('attempts') > 11) not valid",
        shop.orders - 1
    );
    shop.scenario.app.execute(&fail).await;
    let malformed = Delivery::new("orders", "{").with_header("event-id", "malformed");
    let binary_id = Delivery::new("orders", r#"{"customer": "ada", "cents": 0}"#)
        .with_header("event-id", vec![0xff]);
    shop.broker.publish(&[malformed, binary_id]).await;
    let _consumer = start(&shop);
    shop.scenario
        .wait_for("select from attempts where is_called")
        .await;
    shop.wait_for_invoices().await;

    let source = shop.broker.source_of("orders-dlt", "orders").await;
    let mut dead = connected(source).await;
    let letters = [dead_letter(&mut dead).await, dead_letter(&mut dead).await];
    assert!(letters.iter().any(|letter| letter.payload == b"{"));
    dead.close().await;
    shop.broker.direct.set("group.id", "billing");
    shop.broker.drained().await;
    let invoices: i64 = shop
        .scenario
        .app
        .value("select count(*) from invoices")
        .await;
    assert_eq!(invoices, shop.orders as i64);
    adoption
}

#[tokio::test]
async fn the_go_example_bills_each_order_once_through_an_adoption_a_midnight_and_a_kill() {
    let folder = build("go", r#"test -z "$(gofmt -l .)"; go build; go vet"#).await;
    let program = folder.path().join("billing");
    let adoption = bills_each_order_once(program.to_str().unwrap(), &[]).await;
    assert!(!adoption.contains("WARNING"), "{adoption}");
}

#[tokio::test]
async fn the_spring_example_bills_each_order_once_through_an_adoption_a_midnight_and_a_kill() {
    let folder = build("spring", "mvn --batch-mode --quiet package").await;
    let jar = folder.path().join("target/billing.jar");
    let arguments = ["-XX:TieredStopAtLevel=1", "-jar", jar.to_str().unwrap()].map(String::from);
    let adoption = bills_each_order_once("java", &arguments).await;
    assert!(adoption.contains("connected through JDBC"), "{adoption}");
}
