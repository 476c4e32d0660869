//! NATS JetStream. `tests/setup` installs the server, and `INBOXD_TEST_NATS` can name another.

mod dead_letters;
mod example;
mod harms;
mod position;
mod stalls;

use std::{path::Path, process::Command};

use async_nats::{
    HeaderMap,
    jetstream::{self, consumer::pull, stream},
};
use inboxd::consumer::broker::{NatsReceipt, NatsSource, Received};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::{throughput::ByHand, *};
use crate::support::{Process, free_port};

/// A server with the features that Debian's lacks, such as the pause of a consumer.
const NEWEST: &str = "/var/tmp/inboxd-nats/bin/nats-server";

struct Nats {
    _server: Process,
    proxy: Proxy,
    /// The port to which sources connect.
    port: u16,
    context: jetstream::Context,
}

/// A message that is not handed back stays away for longer than any test waits.
async fn start() -> Nats {
    start_with(10 * PATIENCE).await
}

async fn start_with(ack_wait: Duration) -> Nats {
    start_program(&usual_program(), "port: -1", ack_wait).await
}

async fn start_newest() -> Nats {
    start_program(NEWEST, "port: -1", 10 * PATIENCE).await
}

/// `settings` is the text of a configuration file. The command line overrides its port.
async fn start_program(program: &str, settings: &str, ack_wait: Duration) -> Nats {
    let port = free_port();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("nats.conf");
    std::fs::write(&file, settings).unwrap();
    let mut command = server_command(program, port, folder.path());
    let server = Process::start(command.arg("-c").arg(file), folder, port);
    let mut context = connect(port).await;
    context.set_timeout(PATIENCE);
    for name in [QUEUE, DEAD_LETTERS] {
        create_stream(&context, name, ack_wait).await;
    }
    let proxy = Proxy::start(port).await;
    Nats {
        _server: server,
        port: proxy.port,
        proxy,
        context,
    }
}

/// Creates a stream with the consumer "worker".
async fn create_stream(context: &jetstream::Context, name: &str, ack_wait: Duration) {
    let config = stream::Config {
        name: name.to_owned(),
        subjects: vec![name.to_owned(), format!("{name}.>")],
        duplicate_window: Duration::from_millis(100),
        ..Default::default()
    };
    let stream = context.create_stream(config).await.unwrap();
    let config = pull::Config {
        durable_name: Some("worker".to_owned()),
        ack_wait,
        // New messages can overtake those that a killed consumer has left.
        max_ack_pending: 5_000,
        ..Default::default()
    };
    stream.create_consumer(config).await.unwrap();
}

fn usual_program() -> String {
    std::env::var("INBOXD_TEST_NATS").unwrap_or("/usr/sbin/nats-server".into())
}

fn server_command(program: &str, port: u16, store: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .args(["-a", "127.0.0.1", "-p", &port.to_string(), "-js", "-sd"])
        .arg(store);
    command
}

async fn connect(port: u16) -> jetstream::Context {
    let options = async_nats::ConnectOptions::new().retry_on_initial_connect();
    jetstream::new(options.connect(format!("127.0.0.1:{port}")).await.unwrap())
}

async fn first_message(source: &mut NatsSource) -> Received<NatsReceipt> {
    let next = timeout(PATIENCE, source.next()).await.unwrap();
    next.unwrap().unwrap()
}

impl Nats {
    /// Sends a request to JetStream's API. The client's types lack the newer settings.
    async fn request(&self, subject: &'static str, request: Value) {
        let answer: Value = self.context.request(subject, &request).await.unwrap();
        assert_eq!(answer.get("error"), None);
    }

    /// Creates the consumer of [`QUEUE`] again, with these settings.
    async fn replace_consumer(&self, mut config: Value) {
        let stream = self.context.get_stream(QUEUE).await.unwrap();
        stream.delete_consumer("worker").await.unwrap();
        config["ack_policy"] = json!("explicit");
        let request = json!({ "stream_name": QUEUE, "config": config });
        self.request("CONSUMER.CREATE.orders.worker", request).await;
    }

    /// Sends a message with a header that the client would refuse to send.
    async fn publish_with_city(&self, city: &[u8]) {
        let header = &[b"NATS/1.0\r\nevent-id: raw\r\ncity: ", city, b"\r\n\r\n"].concat()[..];
        let start = format!(
            "CONNECT {{\"headers\":true}}\r\nSUB done 1\r\nHPUB {QUEUE} done {0} {0}\r\n",
            header.len()
        );
        let port = self.context.client().server_info().port;
        let mut socket = tokio::net::TcpStream::connect(("127.0.0.1", port))
            .await
            .unwrap();
        socket
            .write_all(&[start.as_bytes(), header, b"\r\n"].concat())
            .await
            .unwrap();
        let mut lines = BufReader::new(socket).lines();
        let stored = async { while !lines.next_line().await.unwrap().unwrap().contains("seq") {} };
        timeout(PATIENCE, stored).await.unwrap();
        // The messages behind it are lost with the connection, and return only after this time.
        let stream = self.context.get_stream(QUEUE).await.unwrap();
        let mut config = stream.consumer_info("worker").await.unwrap().config;
        config.ack_wait = Duration::from_secs(2);
        stream.create_consumer(config).await.unwrap();
    }

    async fn remove(&self, sequence: u64) {
        let stream = self.context.get_stream(QUEUE).await.unwrap();
        assert!(stream.delete_message(sequence).await.unwrap());
    }
}

impl Broker for Nats {
    type Source = NatsSource;

    async fn publish(&self, messages: &[RawDelivery]) {
        let mut confirmations = Vec::new();
        for message in messages {
            let mut headers = HeaderMap::new();
            for (name, value) in &message.headers {
                headers.append(name.as_str(), str::from_utf8(value).unwrap());
            }
            let payload = message.payload.clone().into();
            let publish = self.context.publish_with_headers(QUEUE, headers, payload);
            confirmations.push(publish.await.unwrap());
        }
        for confirmation in confirmations {
            assert!(!confirmation.await.unwrap().duplicate);
        }
    }

    async fn publish_latin_1(&self) -> Option<&'static str> {
        self.publish_with_city(b"K\xf6ln").await;
        Some("nats stream rmm orders 51")
    }

    async fn remove_latin_1(&self) {
        self.remove(51).await;
    }

    async fn source_of(&self, queue: &str, dead_letters: &str) -> NatsSource {
        NatsSource::new(connect(self.port).await, queue, "worker", dead_letters)
    }

    async fn unacknowledged(&self) -> u64 {
        let stream = self.context.get_stream(QUEUE).await.unwrap();
        let info = stream.consumer_info("worker").await.unwrap();
        info.num_pending + info.num_ack_pending as u64
    }

    fn set_reachable(&self, is_reachable: bool) {
        set_reachable(&self.proxy, is_reachable);
    }

    async fn consume_by_hand(&self, by_hand: ByHand<'_>) {
        let context = connect(self.port).await;
        let stream = context.get_stream(QUEUE).await.unwrap();
        let consumer = stream.get_consumer::<pull::Config>("worker").await.unwrap();
        let messages = consumer.messages().await.unwrap();
        by_hand
            .run(
                messages,
                |message| &message.payload,
                async |message| message.ack().await.unwrap(),
            )
            .await;
        context.client().flush().await.unwrap();
    }
}

conformance!(unordered: start(), ordered: start());

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_worked_on_once() {
    storm::one_at_a_time(start_with(Duration::from_secs(2)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_keep_each_key_in_order() {
    let broker = start_with(Duration::from_secs(2)).await;
    storm::in_ordered_batches(broker, storm::Handler::PerMessage).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_of_whole_batches_keeps_each_key_in_order() {
    let broker = start_with(Duration::from_secs(2)).await;
    storm::in_ordered_batches(broker, storm::Handler::PerBatch).await;
}

#[tokio::test]
async fn dead_letters_that_a_wildcard_would_bring_back_are_refused_at_the_start() {
    let (broker, database) = (start().await, prepared().await);
    let source = broker.source_of(QUEUE, "orders.dead").await;
    let error = refusal(consumer(&database.pool), source).await;
    assert!(error.contains("would receive its own dead"), "{error}");

    let config = pull::Config {
        durable_name: Some("new".to_owned()),
        filter_subject: "orders.new.*".to_owned(),
        ..Default::default()
    };
    broker
        .context
        .create_consumer_on_stream(config, QUEUE)
        .await
        .unwrap();
    for (subject, is_accepted) in [("orders.dead", true), ("orders.new.dead", false)] {
        let mut source = NatsSource::new(broker.context.clone(), QUEUE, "new", subject);
        assert_eq!(source.connect(Demand::default()).await.is_ok(), is_accepted);
    }
}

#[tokio::test]
async fn headers_for_the_server_neither_stop_a_dead_letter_nor_change_its_id() {
    let (broker, database) = (start().await, prepared().await);
    let poison = |number: u32| {
        Delivery::new(QUEUE, "malformed")
            .with_header("Nats-Msg-Id", number.to_string())
            .with_header("Nats-Expected-Stream", QUEUE)
    };
    let messages: Vec<_> = (0..10).map(poison).collect();
    let consume = async |is_fixed: bool| {
        let inbox = Inbox::new("inbox").unwrap();
        let consumer = Consumer::new(
            "billing",
            inbox,
            database.pool.clone(),
            IdSource::property(),
        );
        let handler = async |transaction, delivery| match is_fixed {
            true => record(transaction, delivery).await,
            false => work(transaction, delivery).await,
        };
        consumer
            .run(broker.source().await, broker.drained(), handler)
            .await
            .unwrap();
    };
    broker.publish(&messages).await;
    consume(false).await;

    tokio::time::sleep(Duration::from_millis(200)).await; // the stream's duplicate window
    broker.publish(&messages[..5]).await;
    let dead = broker.context.get_stream(DEAD_LETTERS).await.unwrap();
    for sequence in 1..=10 {
        let letter = dead.get_raw_message(sequence).await.unwrap();
        let replay = broker
            .context
            .publish_with_headers(QUEUE, letter.headers, letter.payload);
        replay.await.unwrap().await.unwrap();
    }
    consume(true).await;
    assert_worked_once_in_order(&database, 10).await;
}

#[tokio::test]
async fn a_dead_letter_that_is_sent_twice_is_stored_once() {
    let broker = start().await;
    let mut dead = broker.context.get_stream(DEAD_LETTERS).await.unwrap();
    let mut config = dead.cached_info().config.clone();
    config.duplicate_window = 10 * PATIENCE;
    broker.context.update_stream(config).await.unwrap();
    let with_ids = |id: u32| {
        Delivery::new(QUEUE, "malformed")
            .with_header("Nats-Msg-Id", id.to_string())
            .with_header("Upstream-Nats-Msg-Id", "7")
    };
    let messages: Vec<_> = (0..15).map(with_ids).collect();
    broker.publish(&messages).await;

    // The consumer sends it again if the confirmation is lost, as when the leader is killed.
    let mut source = connected(broker.source().await).await;
    let reason = [(REASON_HEADER, "it has a wrong Nats-Msg-Id".to_owned())];
    for _ in &messages {
        let received = timeout(PATIENCE, source.next()).await.unwrap();
        let received = received.unwrap().unwrap();
        for _ in 0..2 {
            let publish = received.receipt.dead_letter(&received.delivery, &reason);
            publish.await.unwrap();
        }
    }
    assert_eq!(dead.info().await.unwrap().state.messages, 15);
}

#[tokio::test]
async fn a_carriage_return_in_a_header_arrives_as_a_space() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish_with_city(b"Ko\rln").await;

    let handler = async |transaction, delivery: Delivery| {
        assert_eq!(delivery.header("city"), Some("Ko ln"));
        work(transaction, delivery).await
    };
    let run = consumer(&database.pool).run(broker.source().await, worked(&database, 1), handler);
    run.await.unwrap();
}

#[tokio::test]
async fn a_client_that_ends_while_the_prefetch_is_full_ends_the_run() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&numbered(0..10, 10)).await;
    let context = connect(broker.port).await;
    let source = NatsSource::new(context.clone(), QUEUE, "worker", DEAD_LETTERS);
    let consumer = consumer(&database.pool).with_prefetch(2);
    let health = consumer.health();
    let end_client = async {
        let is_full = async || (health.waiting().messages == 2).then_some(());
        eventually("a full prefetch", is_full).await;
        context.client().drain().await.unwrap();
        tokio::time::sleep(PATIENCE).await;
    };

    let postpone = async |_, _| Err(Failure::retry_after(10 * PATIENCE, "not yet"));
    let error = consumer
        .run(source, end_client, postpone)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("was closed"), "{error}");
}

#[tokio::test]
async fn a_consumer_with_a_delivery_limit_is_refused() {
    let (broker, database) = (start().await, prepared().await);
    let config = pull::Config {
        durable_name: Some("limited".to_owned()),
        max_deliver: 5,
        ..Default::default()
    };
    broker
        .context
        .create_consumer_on_stream(config, QUEUE)
        .await
        .unwrap();
    let source = NatsSource::new(broker.context.clone(), QUEUE, "limited", DEAD_LETTERS);
    let error = refusal(consumer(&database.pool), source).await;
    assert!(error.contains("max_deliver"), "{error}");
}

#[tokio::test]
async fn a_backlog_of_large_messages_does_not_make_the_server_drop_the_connection() {
    let (broker, database) = (without_proxy().await, prepared().await);
    for id in 0..300 {
        broker.publish(&[message(id, &"x".repeat(900_000))]).await;
    }
    let context = connect(broker.port).await;
    let source = NatsSource::new(context.clone(), QUEUE, "worker", DEAD_LETTERS);
    let run = consumer(&database.pool).run(source, worked(&database, 300), work);
    run.await.unwrap();
    let connects = &context.client().statistics().connects;
    assert_eq!(connects.load(std::sync::atomic::Ordering::SeqCst), 1);
}

async fn without_proxy() -> Nats {
    let mut broker = start().await;
    broker.port = broker.context.client().server_info().port;
    broker
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn throughput() {
    throughput::compare(without_proxy().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn memory_with_a_backlog() {
    throughput::memory(without_proxy().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn long_backlog() {
    let broker = without_proxy().await;
    let address = format!("127.0.0.1:{}", broker.port);
    backlog::measure(&broker, [&address, QUEUE, DEAD_LETTERS]).await;
}
