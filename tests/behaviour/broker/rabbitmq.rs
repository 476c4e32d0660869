//! RabbitMQ. `tests/setup` installs the server.

use std::{path::PathBuf, process::Command, sync::OnceLock};

use futures_util::StreamExt;
use inboxd::consumer::broker::RabbitSource;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
        ConfirmSelectOptions, QueueDeclareOptions,
    },
    types::{AMQPValue, FieldTable},
};
use uuid::Uuid;

use super::{Broker, CONCURRENCY, DEAD_LETTERS, QUEUE, process::Process};
use crate::support::{Proxy, free_port};

struct Rabbit {
    proxy: Proxy,
    channel: Channel,
    _connection: Connection,
    prefix: String,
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

async fn start(prefix: &str) -> Rabbit {
    let port = tokio::task::spawn_blocking(node).await.unwrap();
    let connection = Connection::connect(&uri(port), ConnectionProperties::default())
        .await
        .unwrap();
    let channel = connection.create_channel().await.unwrap();
    channel
        .confirm_select(ConfirmSelectOptions::default())
        .await
        .unwrap();
    let rabbit = Rabbit {
        proxy: Proxy::start(port).await,
        channel,
        _connection: connection,
        prefix: prefix.to_owned(),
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
        let declare = self
            .channel
            .queue_declare(self.queue(queue).into(), options, arguments);
        declare.await.unwrap().message_count()
    }
}

impl Broker for Rabbit {
    type Source = RabbitSource;

    async fn publish(&self, id: Option<&str>, payload: &str) {
        let mut headers = FieldTable::default();
        if let Some(id) = id {
            headers.insert("event-id".into(), AMQPValue::LongString(id.into()));
        }
        let (queue, options) = (self.queue(QUEUE), BasicPublishOptions::default());
        let properties = BasicProperties::default().with_headers(headers);
        let publish = self.channel.basic_publish(
            "".into(),
            queue.into(),
            options,
            payload.as_bytes(),
            properties,
        );
        publish.await.unwrap().await.unwrap();
    }

    async fn source(&self, queue: &str) -> RabbitSource {
        RabbitSource::new(
            uri(self.proxy.port),
            self.queue(queue),
            self.queue(DEAD_LETTERS),
        )
    }

    async fn consume_by_hand(&self, process: impl AsyncFn(Uuid)) {
        let connection =
            Connection::connect(&uri(self.proxy.port), ConnectionProperties::default())
                .await
                .unwrap();
        let channel = connection.create_channel().await.unwrap();
        channel
            .basic_qos(CONCURRENCY as u16, BasicQosOptions::default())
            .await
            .unwrap();
        let (queue, options) = (self.queue(QUEUE), BasicConsumeOptions::default());
        let consumer = channel
            .basic_consume(queue.into(), "".into(), options, FieldTable::default())
            .await
            .unwrap();
        let handle = async |delivery: Result<lapin::message::Delivery, lapin::Error>| {
            let delivery = delivery.unwrap();
            process(Uuid::try_parse_ascii(&delivery.data).unwrap()).await;
            delivery.ack(BasicAckOptions::default()).await.unwrap();
        };
        consumer.for_each_concurrent(CONCURRENCY, handle).await;
    }

    async fn unacknowledged(&self) -> u64 {
        self.declare(QUEUE).await.into()
    }

    fn proxy(&self) -> &Proxy {
        &self.proxy
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_worked_on_once() {
    super::every_message_is_worked_on_once(start("once").await).await;
}

#[tokio::test]
async fn what_cannot_be_processed_is_dead_lettered() {
    super::what_cannot_be_processed_is_dead_lettered(start("rejected").await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn throughput() {
    super::throughput::compare(start("throughput").await).await;
}
