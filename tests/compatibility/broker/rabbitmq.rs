//! RabbitMQ 4, with quorum queues of default settings. `tests/setup` installs the server.

mod channels;
mod delivery_limit;
mod example;
mod order;
mod queue_types;
mod rolling_restarts;
mod stalls;

use inboxd::consumer::broker::RabbitSource;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{ConfirmSelectOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{throughput::ByHand, *};
use crate::support::rabbitmq::{evaluate, node};

const DELIVERY_LIMIT: &str = "x-delivery-limit";

struct Rabbit {
    proxy: Proxy,
    /// The port to which sources connect.
    port: u16,
    channel: Channel,
    _connection: Connection,
    prefix: String,
    arguments: FieldTable,
}

fn uri(port: u16) -> String {
    format!("amqp://guest:guest@127.0.0.1:{port}/%2f")
}

async fn start() -> Rabbit {
    start_with(&[]).await
}

/// The arguments of a queue that keeps an order.
fn ordered_arguments() -> Vec<(&'static str, AMQPValue)> {
    vec![
        (DELIVERY_LIMIT, (-1_i32).into()),
        ("x-single-active-consumer", true.into()),
    ]
}

async fn start_ordered() -> Rabbit {
    start_with(&ordered_arguments()).await
}

async fn start_with(further: &[(&str, AMQPValue)]) -> Rabbit {
    let mut arguments = FieldTable::default();
    arguments.insert(
        "x-queue-type".into(),
        AMQPValue::LongString("quorum".into()),
    );
    for (name, value) in further {
        arguments.insert((*name).into(), value.clone());
    }
    let port = tokio::task::spawn_blocking(node).await.unwrap().port;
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
        arguments,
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

    /// Creates a user with the permissions that `docs/rabbitmq.md` lists, and returns its source.
    async fn source_of_narrow_user(&self) -> RabbitSource {
        let user = &self.prefix;
        evaluate(format!(
            r#"User = <<"{user}">>,
            ok = rabbit_auth_backend_internal:add_user(User, <<"guest">>, User),
            ok = rabbit_auth_backend_internal:set_permissions(
                User, <<"/">>, <<"^$">>, <<"^amq.default$">>, <<"^{user}.(orders|dead)$">>, User)."#
        ))
        .await;
        let uri = uri(self.port).replacen("guest", user, 1);
        RabbitSource::new(uri, self.queue(QUEUE), self.queue(DEAD_LETTERS))
    }

    /// Waits until an idle consumer has asked about its queue, has got the answer, and asks again.
    async fn answered_a_question(&self) {
        for _ in 0..2 {
            self.proxy.expect(QUEUE);
            let is_asked = async || self.proxy.has_seen_expected().then_some(());
            eventually("a question about the queue", is_asked).await;
        }
    }

    /// Creates a queue if it does not exist, and returns how many messages are in it.
    async fn declare(&self, queue: &str) -> u32 {
        let options = QueueDeclareOptions {
            durable: true,
            ..Default::default()
        };
        let declare =
            self.channel
                .queue_declare(self.queue(queue).into(), options, self.arguments.clone());
        declare.await.unwrap().message_count()
    }
}

impl Broker for Rabbit {
    type Source = RabbitSource;

    async fn publish(&self, messages: &[RawDelivery]) {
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

    /// lapin sends only UTF-8, so a relay changes a byte of the `correlation-id` on its way.
    async fn publish_latin_1(&self) -> Option<&'static str> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = uri(listener.local_addr().unwrap().port());
        let relay = tokio::spawn(async move {
            let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
            let server = tokio::net::TcpStream::connect(("127.0.0.1", node().port)).await?;
            let (mut from_server, mut to_server) = server.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
            let mut buffer = vec![0; 65_536];
            while let length @ 1.. = from_client.read(&mut buffer).await? {
                if let Some(at) = buffer[..length].windows(4).position(|text| text == b"Koln") {
                    buffer[at + 1] = 0xf6;
                }
                to_server.write_all(&buffer[..length]).await?;
            }
            std::io::Result::Ok(())
        });
        let connection = Connection::connect(&address, Default::default())
            .await
            .unwrap();
        let channel = connection.create_channel().await.unwrap();
        channel.confirm_select(Default::default()).await.unwrap();
        let properties = BasicProperties::default().with_correlation_id("Koln".into());
        let queue = self.queue(QUEUE).into();
        let publish = channel.basic_publish("".into(), queue, Default::default(), b"", properties);
        assert!(publish.await.unwrap().await.unwrap().is_ack());
        relay.abort();
        Some("the first message of the queue")
    }

    /// This client cannot reject the message, but fetching it without an ack removes it too.
    async fn remove_latin_1(&self) {
        let is_back = async || (self.unacknowledged().await > 0).then_some(());
        eventually("the return of the message", is_back).await;
        let connection = Connection::connect(&uri(self.port), Default::default())
            .await
            .unwrap();
        let channel = connection.create_channel().await.unwrap();
        let options = lapin::options::BasicGetOptions { no_ack: true };
        let get = channel.basic_get(self.queue(QUEUE).into(), options);
        assert!(!matches!(
            timeout(Duration::from_secs(5), get).await,
            Ok(Ok(_))
        ));
    }

    async fn source_of(&self, queue: &str, dead_letters: &str) -> RabbitSource {
        let source = RabbitSource::new(uri(self.port), self.queue(queue), self.queue(dead_letters));
        if self.arguments.contains_key(DELIVERY_LIMIT) {
            source.without_delivery_limit()
        } else {
            source
        }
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

conformance!(unordered: start(), ordered: start_ordered());

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_worked_on_once() {
    storm::one_at_a_time(start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_keep_each_key_in_order() {
    let broker = start_ordered().await;
    storm::in_ordered_batches(broker, storm::Handler::PerMessage).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_of_whole_batches_keeps_each_key_in_order() {
    let broker = start_ordered().await;
    storm::in_ordered_batches(broker, storm::Handler::PerBatch).await;
}

#[tokio::test]
async fn a_dead_letter_keeps_all_properties_that_are_safe_to_copy() {
    let (broker, database) = (start().await, prepared().await);
    let kept = BasicProperties::default()
        .with_content_type("text/plain".into())
        .with_content_encoding("identity".into())
        .with_delivery_mode(2)
        .with_priority(7)
        .with_correlation_id("request 1".into())
        .with_reply_to("answers".into())
        .with_message_id("1".into())
        .with_timestamp(1)
        .with_type("order".into())
        .with_app_id("shop".into());
    let sent = kept
        .clone()
        .with_expiration("3600000".into())
        .with_user_id("guest".into());
    let (channel, queue) = (&broker.channel, broker.queue(QUEUE).into());
    let publish = channel.basic_publish("".into(), queue, Default::default(), b"", sent);
    assert!(publish.await.unwrap().await.unwrap().is_ack());

    let check = async {
        let letter = eventually("the dead letter", async || {
            let get = channel.basic_get(broker.queue(DEAD_LETTERS).into(), Default::default());
            get.await.unwrap()
        });
        let properties = letter.await.delivery.properties;
        let headers = properties.headers().clone().unwrap();
        assert_eq!(properties, kept.with_headers(headers));
    };
    let run = consumer(&database.pool).run(broker.source().await, check, work);
    run.await.unwrap();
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

#[tokio::test]
async fn a_client_certificate_is_accepted_by_a_broker_that_requires_one() {
    use lapin::tcp::{OwnedIdentity, OwnedTLSConfig};
    let (broker, database) = (start().await, prepared().await);
    broker
        .publish(&[message(1, "malformed"), message(2, "sound")])
        .await;
    let read = |name| std::fs::read_to_string(node().folder.join(name)).unwrap();
    let (pem, key) = (read("certificate.pem").into(), read("key.pem").into());
    let source = |identity| {
        let uri = format!("amqps://guest:guest@localhost:{}/%2f", node().tls_port);
        let cert_chain = Some(read("authority.pem"));
        RabbitSource::new(uri, broker.queue(QUEUE), broker.queue(DEAD_LETTERS)).with_tls(
            OwnedTLSConfig {
                identity,
                cert_chain,
            },
        )
    };
    let done = async {
        worked(&database, 1).await;
        let is_stored = async || (broker.declare(DEAD_LETTERS).await == 1).then_some(());
        eventually("the dead letter", is_stored).await;
    };
    let certified = source(Some(OwnedIdentity::PKCS8 { pem, key }));
    consumer(&database.pool)
        .run(certified, done, work)
        .await
        .unwrap();
    assert!(source(None).connect(Demand::default()).await.is_err());
}

async fn without_proxy() -> Rabbit {
    let mut broker = start().await;
    broker.port = node().port;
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
    let [queue, dead] = [QUEUE, DEAD_LETTERS].map(|name| broker.queue(name));
    backlog::measure(&broker, [&uri(broker.port), &queue, &dead]).await;
}
