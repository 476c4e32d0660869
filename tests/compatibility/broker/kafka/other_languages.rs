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

    /// Publishes malformed orders, and checks that each dead letter has its cause and its offset.
    async fn assert_malformed_orders_become_dead_letters(&self) {
        let source = self.broker.source_of("orders-dlt", "orders").await;
        let mut dead = connected(source).await;
        for (id, payload, cause) in [
            (b"a", "{", "value"),
            (b"b", r#"{"customer": "ada"}"#, "cents"),
            (b"c", r#"{"customer": "ada", "cents": null}"#, "cents"),
            (b"d", r#"{"customer": "ada", "cents": 9.99}"#, "cents"),
            (b"\xff", r#"{"customer": "ada", "cents": 0}"#, "event-id"),
        ] {
            let order = Delivery::new("orders", payload).with_header("event-id", *id);
            self.broker.publish(&[order]).await;
            let letter = dead_letter(&mut dead).await;
            assert_eq!(letter.payload, payload.as_bytes());

            let of_spring = letter.header("kafka_dlt-exception-message");
            let reason = letter.header("dlt-cause").or(of_spring).unwrap();
            assert!(reason.contains(cause), "{reason}");
            let mut headers = letter.headers.iter();
            assert!(headers.any(|(name, _)| name.ends_with("-offset")));
        }
        dead.close().await;
    }

    async fn assert_each_order_is_billed_once(&mut self) {
        self.broker.direct.set("group.id", "billing");
        self.broker.drained().await;
        let count = "select count(*) from invoices";
        let invoices: i64 = self.scenario.app.value(count).await;
        assert_eq!(invoices, self.orders as i64);
    }
}

/// Returns what the adoption has printed.
async fn bills_each_order_once(shop: &mut Shop, program: &str, arguments: &[String]) -> String {
    let start = |shop: &Shop| Child::start(program, arguments, &shop.broker, &shop.scenario.app);
    shop.publish(100).await;
    let mut consumer = start(shop);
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

    // The next one meets an error that outlasts the ten attempts of spring-kafka's default handler.
    let fail = format!(
        "create sequence attempts; alter table invoices add constraint fail
         check (cents <> {} or nextval('attempts') > 11) not valid",
        shop.orders - 1
    );
    shop.scenario.app.execute(&fail).await;
    let _consumer = start(shop);
    shop.scenario
        .wait_for("select from attempts where is_called")
        .await;
    shop.wait_for_invoices().await;

    shop.assert_malformed_orders_become_dead_letters().await;
    shop.assert_each_order_is_billed_once().await;
    adoption
}

/// The connection falls silent after a claim, and the server keeps its transaction open.
async fn outlives_a_silent_connection(shop: &mut Shop, program: &str) {
    let database = &shop.scenario.app;
    let port = database.pool.connect_options().get_port();
    let proxy = Proxy::start(port).await;
    proxy.swallow_answer_to("insert into invoices");
    let url = database
        .url
        .replace(&format!(":{port}"), &format!(":{}", proxy.port));
    let arguments = [format!("DATABASE_URL={url}"), program.to_owned()];
    let consumer = Child::start("env", &arguments, &shop.broker, database);

    shop.publish(1).await;
    let has_given_up = async || consumer.output().find("cannot bill a batch");
    eventually("a warning", has_given_up).await;
    shop.assert_each_order_is_billed_once().await;
}

#[tokio::test]
async fn the_go_example_bills_each_order_once_through_an_adoption_a_midnight_and_outages() {
    let folder = build("go", r#"test -z "$(gofmt -l .)"; go build; go vet"#).await;
    let program = folder.path().join("billing");
    let (mut shop, program) = (Shop::open().await, program.to_str().unwrap());
    let adoption = bills_each_order_once(&mut shop, program, &[]).await;
    assert!(!adoption.contains("WARNING"), "{adoption}");
    outlives_a_silent_connection(&mut shop, program).await;
}

#[tokio::test]
async fn the_spring_example_bills_each_order_once_through_an_adoption_a_midnight_and_a_kill() {
    let folder = build("spring", "mvn --batch-mode --quiet package").await;
    let jar = folder.path().join("target/billing.jar");
    let arguments = ["-XX:TieredStopAtLevel=1", "-jar", jar.to_str().unwrap()].map(String::from);
    let adoption = bills_each_order_once(&mut Shop::open().await, "java", &arguments).await;
    assert!(adoption.contains("connected through JDBC"), "{adoption}");
}
