//! RabbitMQ. `tests/setup` installs the server.

use std::{path::PathBuf, process::Command, sync::OnceLock};

use inboxd::consumer::broker::RabbitSource;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{ConfirmSelectOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};

use super::{process::Process, throughput::ByHand, *};
use crate::support::free_port;

struct Rabbit {
    proxy: Proxy,
    /// The port to which sources connect.
    port: u16,
    channel: Channel,
    _connection: Connection,
    prefix: String,
    has_single_active_consumer: bool,
}

/// Starts a node, which the tests share because that takes seconds.
fn node() -> u16 {
    static NODE: OnceLock<(u16, [Process; 2])> = OnceLock::new();
    let start = || {
        let [port, distribution, mapper] = [free_port(), free_port(), free_port()];
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new("epmd");
        command.args(["-address", "127.0.0.1", "-port", &mapper.to_string()]);
        let mapping = Process::start(&mut command, tempfile::tempdir().unwrap(), mapper);

        let file = |name: &str| folder.path().join(name);
        std::fs::write(
            file("rabbitmq.conf"),
            format!("listeners.tcp.1 = 127.0.0.1:{port}\n"),
        )
        .unwrap();
        std::fs::write(file("plugins"), "[].\n").unwrap();
        // The scripts on the PATH would change to another account.
        let releases = std::fs::read_dir("/usr/lib/rabbitmq/lib").expect("RabbitMQ");
        let scripts = releases.map(|release| release.unwrap().path().join("sbin/rabbitmq-server"));
        let script: PathBuf = scripts
            .filter(|script| script.is_file())
            .max()
            .expect("RabbitMQ");
        let mut command = Command::new(script);
        command
            .env("HOME", folder.path())
            .env("RABBITMQ_NODENAME", format!("inboxd-{port}@localhost"))
            .env("RABBITMQ_CONFIG_FILE", file("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", file("plugins"))
            .env("RABBITMQ_MNESIA_BASE", file("mnesia"))
            .env("RABBITMQ_LOG_BASE", file("log"))
            .env("RABBITMQ_PID_FILE", file("pid"))
            .env("RABBITMQ_DIST_PORT", distribution.to_string())
            // Its schedulers would otherwise spin on the cores that the other tests need.
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "+sbwt none +sbwtdcpu none +sbwtdio none",
            )
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", mapper.to_string())
            .current_dir("/");
        (port, [Process::start(&mut command, folder, port), mapping])
    };
    NODE.get_or_init(start).0
}

fn uri(port: u16) -> String {
    format!("amqp://guest:guest@127.0.0.1:{port}/%2f")
}

async fn start() -> Rabbit {
    start_with(true).await
}

async fn start_with(has_single_active_consumer: bool) -> Rabbit {
    let port = tokio::task::spawn_blocking(node).await.unwrap();
    let connection = Connection::connect(&uri(port), ConnectionProperties::default())
        .await
        .unwrap();
    let channel = connection.create_channel().await.unwrap();
    channel
        .confirm_select(ConfirmSelectOptions::default())
        .await
        .unwrap();
    let proxy = Proxy::start(port).await;
    let rabbit = Rabbit {
        port: proxy.port,
        proxy,
        channel,
        _connection: connection,
        prefix: uuid::Uuid::new_v4().to_string(),
        has_single_active_consumer,
    };
    for queue in [QUEUE, DEAD_LETTERS] {
        rabbit.declare(queue).await;
    }
    rabbit
}

impl Rabbit {
    fn queue(&self, name: &str) -> String {
        format!("{}.{name}", self.prefix)
    }

    /// Creates a queue if it does not exist, and returns how many messages are in it.
    async fn declare(&self, queue: &str) -> u32 {
        let options = QueueDeclareOptions {
            durable: true,
            ..Default::default()
        };
        let mut arguments = FieldTable::default();
        arguments.insert(
            "x-queue-type".into(),
            AMQPValue::LongString("quorum".into()),
        );
        arguments.insert(
            "x-single-active-consumer".into(),
            self.has_single_active_consumer.into(),
        );
        let declare = self
            .channel
            .queue_declare(self.queue(queue).into(), options, arguments);
        declare.await.unwrap().message_count()
    }
}

impl Broker for Rabbit {
    type Source = RabbitSource;

    async fn publish(&self, messages: &[Delivery]) {
        let mut confirmations = Vec::new();
        for message in messages {
            let mut headers = FieldTable::default();
            for (name, value) in &message.headers {
                headers.insert(
                    name.as_str().into(),
                    AMQPValue::LongString(value.clone().into()),
                );
            }
            let properties = BasicProperties::default()
                .with_headers(headers)
                .with_timestamp(1);
            let (queue, payload) = (self.queue(QUEUE).into(), &message.payload);
            let publish = self.channel.basic_publish(
                "".into(),
                queue,
                Default::default(),
                payload,
                properties,
            );
            confirmations.push(publish.await.unwrap());
        }
        for confirmation in confirmations {
            assert!(confirmation.await.unwrap().is_ack());
        }
    }

    async fn source_of(&self, queue: &str, dead_letters: &str) -> RabbitSource {
        RabbitSource::new(uri(self.port), self.queue(queue), self.queue(dead_letters))
    }

    async fn unacknowledged(&self) -> u64 {
        self.declare(QUEUE).await.into()
    }

    /// A busy quorum queue loses the last acknowledgements of a channel that closes.
    async fn clear(&self) {
        self.channel
            .queue_delete(self.queue(QUEUE).into(), Default::default())
            .await
            .unwrap();
        self.declare(QUEUE).await;
    }

    fn set_reachable(&self, is_reachable: bool) {
        set_reachable(&self.proxy, is_reachable);
    }

    async fn consume_by_hand(&self, by_hand: ByHand<'_>) {
        let connection = Connection::connect(&uri(self.port), Default::default())
            .await
            .unwrap();
        let channel = connection.create_channel().await.unwrap();
        channel.basic_qos(1_000, Default::default()).await.unwrap();
        let queue = self.queue(QUEUE).into();
        let messages =
            channel.basic_consume(queue, "".into(), Default::default(), Default::default());
        let mut messages = messages.await.unwrap();
        by_hand
            .run(
                &mut messages,
                |message| &message.data,
                async |message| {
                    message.ack(Default::default()).await.unwrap();
                },
            )
            .await;
        channel.close(200, "".into()).await.unwrap();
    }
}

conformance!(start());

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_worked_on_once() {
    storm::one_at_a_time(start_with(false).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_keep_each_key_in_order() {
    storm::in_ordered_batches(start().await).await;
}

#[tokio::test]
async fn a_wrong_password_or_address_ends_the_run_and_is_not_printed() {
    let (broker, database) = (start().await, prepared().await);
    for (right, wrong, reason) in [
        (":guest", ":s3cret", "REFUSED"),
        ("%2f", "nowhere", "nowhere"),
        ("amqp://guest:guest", "guest:s3cret", "URI"),
    ] {
        let uri = uri(broker.port).replace(right, wrong);
        let source = RabbitSource::new(uri, broker.queue(QUEUE), broker.queue(DEAD_LETTERS));
        let error = refusal(consumer(&database.pool), source).await;
        assert!(
            error.contains(reason) && !error.contains("s3cret"),
            "{error}"
        );
    }
}

async fn without_proxy() -> Rabbit {
    let mut broker = start().await;
    broker.port = node();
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
