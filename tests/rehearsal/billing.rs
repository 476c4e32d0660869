//! A consumer from the library, on a quorum queue of RabbitMQ.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use inboxd::consumer::{
    HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, RabbitSource},
};
use lapin::{
    BasicProperties, Channel, Connection,
    options::QueueDeclareOptions,
    types::{AMQPValue, FieldTable},
};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::support::{eventually, rabbitmq};

const QUEUE: &str = "billing";
const DEAD_LETTERS: &str = "billing.dead";

pub(crate) struct Billing {
    channel: Channel,
    /// The number of handlers that have done their work.
    handled: Arc<AtomicU32>,
    consumer: JoinHandle<()>,
    _connection: Connection,
}

impl Billing {
    pub(crate) async fn start(pooler: PgConnectOptions) -> Self {
        let port = spawn_blocking(rabbitmq::node).await.unwrap().port;
        let url = format!("amqp://guest:guest@127.0.0.1:{port}/%2f");
        let connection = Connection::connect(&url, Default::default()).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        channel.confirm_select(Default::default()).await.unwrap();
        for queue in [QUEUE, DEAD_LETTERS] {
            declare(&channel, queue).await;
        }

        let handled = Arc::default();
        Self {
            channel,
            consumer: tokio::spawn(consume(url, pooler, Arc::clone(&handled))),
            handled,
            _connection: connection,
        }
    }

    pub(crate) async fn publish(&self, id: &str) {
        let properties = BasicProperties::default().with_message_id(id.into());
        let publish = self.channel.basic_publish(
            "".into(),
            QUEUE.into(),
            Default::default(),
            id.as_bytes(),
            properties,
        );
        let confirmation = publish.await.unwrap().await.unwrap();
        assert!(confirmation.is_ack());
    }

    pub(crate) async fn wait_for_progress(&self) {
        let before = self.handled.load(Ordering::SeqCst);
        eventually("progress of the library's consumer", async || {
            assert!(!self.consumer.is_finished(), "the consumer has ended");
            (self.handled.load(Ordering::SeqCst) > before).then_some(())
        })
        .await;
    }

    pub(crate) async fn dead_letters(&self) -> u32 {
        declare(&self.channel, DEAD_LETTERS).await
    }
}

async fn consume(url: String, pooler: PgConnectOptions, handled: Arc<AtomicU32>) {
    let handler = move |mut transaction: HandlerTransaction, delivery: Delivery| {
        let handled = Arc::clone(&handled);
        async move {
            let work = sqlx::query("insert into work values ($1)")
                .bind(String::from_utf8_lossy(&delivery.payload))
                .persistent(false);
            work.execute(&mut *transaction).await?;
            handled.fetch_add(1, Ordering::SeqCst);
            Ok::<(), sqlx::Error>(())
        }
    };
    let pool = PgPoolOptions::new()
        .max_connections(4)
        .acquire_timeout(Duration::from_secs(5))
        .connect_lazy_with(pooler);
    let inbox = Inbox::new("processed_events")
        .unwrap()
        .with_id_column("event_id")
        .without_prepared_statements();

    let source = RabbitSource::new(url, QUEUE, DEAD_LETTERS);
    // The consumer starts before the adoption, so nothing can check its name yet.
    Consumer::new("billing", inbox, pool, IdSource::property())
        .as_only_consumer()
        .run(source, pending::<()>(), handler)
        .await
        .unwrap();
}

/// Creates a queue if it does not exist, and returns how many messages are in it.
async fn declare(channel: &Channel, queue: &str) -> u32 {
    let mut arguments = FieldTable::default();
    let quorum = AMQPValue::LongString("quorum".into());
    arguments.insert("x-queue-type".into(), quorum);
    let declare = channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments);
    declare.await.unwrap().message_count()
}
