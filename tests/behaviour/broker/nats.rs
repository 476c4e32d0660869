//! NATS JetStream. `tests/setup` installs the server.

use std::{process::Command, time::Duration};

use async_nats::{
    HeaderMap,
    jetstream::{self, consumer::pull},
};
use futures_util::StreamExt;
use inboxd::consumer::broker::NatsSource;
use uuid::Uuid;

use super::{Broker, CONCURRENCY, DEAD_LETTERS, QUEUE, process::Process};
use crate::support::{Proxy, free_port};

struct Nats {
    _server: Process,
    proxy: Proxy,
    context: jetstream::Context,
}

async fn start() -> Nats {
    let port = free_port();
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new("/usr/sbin/nats-server");
    command
        .args(["-a", "127.0.0.1", "-p", &port.to_string(), "-js", "-sd"])
        .arg(folder.path());
    let server = Process::start(&mut command, folder, port);
    let context = jetstream::new(
        async_nats::connect(format!("127.0.0.1:{port}"))
            .await
            .unwrap(),
    );
    for name in [QUEUE, DEAD_LETTERS] {
        let config = jetstream::stream::Config {
            name: name.to_owned(),
            ..Default::default()
        };
        let stream = context.create_stream(config).await.unwrap();
        let config = pull::Config {
            durable_name: Some("worker".to_owned()),
            ack_wait: Duration::from_secs(2),
            ..Default::default()
        };
        stream.create_consumer(config).await.unwrap();
    }
    Nats {
        _server: server,
        proxy: Proxy::start(port).await,
        context,
    }
}

impl Nats {
    /// Connects through the proxy.
    async fn connect(&self) -> jetstream::Context {
        let options = async_nats::ConnectOptions::new().retry_on_initial_connect();
        jetstream::new(
            options
                .connect(format!("127.0.0.1:{}", self.proxy.port))
                .await
                .unwrap(),
        )
    }
}

impl Broker for Nats {
    type Source = NatsSource;

    async fn publish(&self, id: Option<&str>, payload: &str) {
        let mut headers = HeaderMap::new();
        if let Some(id) = id {
            headers.insert("event-id", id);
        }
        let publish = self
            .context
            .publish_with_headers(QUEUE, headers, payload.to_owned().into());
        publish.await.unwrap().await.unwrap();
    }

    async fn source(&self, queue: &str) -> NatsSource {
        NatsSource::new(self.connect().await, queue, "worker", DEAD_LETTERS)
    }

    async fn consume_by_hand(&self, process: impl AsyncFn(Uuid)) {
        let stream = self.connect().await.get_stream(QUEUE).await.unwrap();
        let consumer = stream.get_consumer::<pull::Config>("worker").await.unwrap();
        let handle = async |message: Result<jetstream::Message, pull::MessagesError>| {
            let message = message.unwrap();
            process(Uuid::try_parse_ascii(&message.payload).unwrap()).await;
            message.ack().await.unwrap();
        };
        consumer
            .messages()
            .await
            .unwrap()
            .for_each_concurrent(CONCURRENCY, handle)
            .await;
    }

    async fn unacknowledged(&self) -> u64 {
        let stream = self.context.get_stream(QUEUE).await.unwrap();
        let consumer = stream.get_consumer::<pull::Config>("worker").await.unwrap();
        let info = consumer.cached_info();
        info.num_pending + info.num_ack_pending as u64
    }

    fn proxy(&self) -> &Proxy {
        &self.proxy
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_worked_on_once() {
    super::every_message_is_worked_on_once(start().await).await;
}

#[tokio::test]
async fn what_cannot_be_processed_is_dead_lettered() {
    super::what_cannot_be_processed_is_dead_lettered(start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn throughput() {
    super::throughput::compare(start().await).await;
}
