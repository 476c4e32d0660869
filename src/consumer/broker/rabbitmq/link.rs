//! The connections to RabbitMQ: one that consumes, and one that publishes copies of messages.

use std::{
    fmt, io,
    sync::{Arc, atomic::AtomicBool},
};

use lapin::{
    BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, Consumer, ErrorKind,
    Queue,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
        ConfirmSelectOptions, QueueDeclareOptions,
    },
    tcp::OwnedTLSConfig,
    types::{AMQPValue, FieldTable, ShortString},
    uri::AMQPUri,
};
use tokio::sync::{Mutex, oneshot};

use super::{ACCESS_REFUSED, arrivals::Arrivals};
use crate::consumer::BoxError;

/// AMQP's reply code for an orderly close.
const SUCCESS: u16 = 200;

/// An orderly close needs no explanation.
const NO_REPLY_TEXT: &str = "";

/// The exchange that routes a message to the queue that its routing key names.
const DEFAULT_EXCHANGE: &str = "";

/// The argument that sets the priority of a consumer.
pub(super) const PRIORITY: &str = "x-priority";

/// The broker and its two queues.
#[derive(Clone)]
pub(super) struct Address {
    pub(super) uri: String,
    pub(super) tls: OwnedTLSConfig,
    pub(super) queue: String,
    pub(super) dead_letter_queue: String,
}

impl Address {
    /// Fails if no connection could ever work.
    pub(super) fn check(&self) -> Result<(), BoxError> {
        if self.queue == self.dead_letter_queue {
            return Err(format!(
                "the dead-letter queue {:?} is also the queue to consume; use a separate queue \
                 for dead letters",
                self.queue
            )
            .into());
        }
        // Discard the URI parser's error, because it may quote the password.
        if self.uri.parse::<AMQPUri>().is_err() {
            return Err(
                "the RabbitMQ URI is not valid; use the form amqp://user:password@host:5672/%2f"
                    .into(),
            );
        }
        // AMQP limits the name of a queue to 255 bytes.
        ShortString::try_new(&self.queue)?;
        ShortString::try_new(&self.dead_letter_queue)?;
        Ok(())
    }

    async fn connect(&self) -> lapin::Result<Connection> {
        let name = format!("inboxd {}", self.queue);
        let properties = ConnectionProperties::default().with_connection_name(name.into());
        let runtime = lapin::runtime::default_runtime()?;
        Connection::connect_with_config(&self.uri, properties, self.tls.clone(), runtime).await
    }
}

/// The connections of one subscription. The source and the receipts of its messages share them.
pub(super) struct Link {
    pub(super) address: Address,
    connection: Connection,
    /// The only channel of the connection, which RabbitMQ would close at the user's channel limit.
    channel: Channel,
    may_inspect_queue: bool,
    /// Whether the consumer has had room for a message and found none, since the last question.
    pub(super) has_waited_in_vain: AtomicBool,
    /// Empty unless the consumer keeps an order.
    pub(super) arrivals: Arrivals,
    /// A separate connection for copies. When RabbitMQ is short of memory it blocks connections
    /// that publish, which would also block our acknowledgements.
    publisher: Mutex<Option<Connection>>,
}

impl Link {
    /// Connects, and begins to consume the queue.
    ///
    /// This has a task of its own. If lapin is cancelled while it subscribes, the broker can keep a
    /// consumer that nobody reads, and to which it sends the messages.
    pub(super) async fn subscribed(
        address: Address,
        prefetch: usize,
    ) -> lapin::Result<(Arc<Self>, Consumer)> {
        let (reply, answer) = oneshot::channel();
        tokio::spawn(async move {
            let subscribing = async {
                let link = Self::open(address).await?;
                let messages = link.subscribe(prefetch).await?;
                Ok((Arc::new(link), messages))
            };
            if let Err(Ok((unwanted, _messages))) = reply.send(subscribing.await) {
                unwanted.close().await;
            }
        });
        answer.await.map_err(io::Error::other)?
    }

    /// Connects, and checks that the dead-letter queue exists.
    async fn open(address: Address) -> lapin::Result<Self> {
        let connection = address.connect().await?;
        let mut channel = connection.create_channel().await?;
        inspect(&channel, &address.dead_letter_queue).await?;

        // A refusal closes the channel, so find out now, while that returns no messages.
        let may_inspect_queue = match inspect(&channel, &address.queue).await {
            Ok(_) => true,
            Err(error) if is_access_refused(&error) => {
                channel = connection.create_channel().await?;
                false
            }
            Err(error) => return Err(error),
        };

        Ok(Self {
            address,
            connection,
            channel,
            may_inspect_queue,
            has_waited_in_vain: AtomicBool::new(false),
            arrivals: Arrivals::default(),
            publisher: Mutex::new(None),
        })
    }

    /// Begins to consume the queue, with at most `prefetch` unacknowledged messages.
    async fn subscribe(&self, prefetch: usize) -> lapin::Result<Consumer> {
        // AMQP's prefetch count has only 16 bits.
        let prefetch = u16::try_from(prefetch).unwrap_or(u16::MAX);
        self.channel
            .basic_qos(prefetch, BasicQosOptions::default())
            .await?;

        let queue = self.address.queue.as_str().into();
        let generated_tag = ShortString::default();
        let options = BasicConsumeOptions::default();
        // AMQP does not tell a queue's type. This is the default priority, but a stream refuses it.
        let mut arguments = FieldTable::default();
        arguments.insert(PRIORITY.into(), AMQPValue::LongInt(0));
        self.channel
            .basic_consume(queue, generated_tag, options, arguments)
            .await
    }

    /// Asks for the state of the queue. Returns `None` if the user may not see it.
    pub(super) async fn inspect_queue(&self) -> lapin::Result<Option<Queue>> {
        if self.may_inspect_queue {
            return inspect(&self.channel, &self.address.queue).await.map(Some);
        }
        // This still reveals a silent connection. It would affect only a later subscription.
        self.channel
            .basic_qos(1, BasicQosOptions::default())
            .await?;
        Ok(None)
    }

    /// Whether the channel is open. Once it is closed, the broker has taken back its messages.
    pub(super) fn is_connected(&self) -> bool {
        self.channel.status().connected()
    }

    pub(super) async fn ack(&self, delivery_tag: u64) -> lapin::Result<()> {
        self.arrivals.remove(delivery_tag);
        self.channel
            .basic_ack(delivery_tag, BasicAckOptions::default())
            .await
    }

    /// Publishes a message to a queue, and waits for the broker's confirmation.
    pub(super) async fn publish(
        &self,
        queue: &str,
        payload: &[u8],
        properties: BasicProperties,
    ) -> Result<(), BoxError> {
        // Use a new channel each time, because RabbitMQ closes it if it refuses the message.
        let channel = self.open_publishing_channel().await?;
        // Without `mandatory`, RabbitMQ would confirm and drop a message whose queue is missing.
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        let exchange = DEFAULT_EXCHANGE.into();
        let sent = channel
            .basic_publish(exchange, queue.into(), options, payload, properties)
            .await?;
        let confirmation = sent.await?;
        channel.close(SUCCESS, NO_REPLY_TEXT.into()).await?;

        match confirmation {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(_returned)) => {
                Err(format!("the RabbitMQ queue {queue:?} does not exist").into())
            }
            Confirmation::Nack(_) | Confirmation::NotRequested => {
                Err("RabbitMQ did not confirm that it has stored the message".into())
            }
        }
    }

    /// Closes the consuming connection, which returns the unacknowledged messages to the queue. A
    /// broken connection has done that already, so errors are ignored.
    pub(super) async fn close(&self) {
        let _ = self.channel.close(SUCCESS, NO_REPLY_TEXT.into()).await;
        let _ = self.connection.close(SUCCESS, NO_REPLY_TEXT.into()).await;
    }

    /// Opens a channel with publisher confirms. Connects first if there is no live connection.
    async fn open_publishing_channel(&self) -> lapin::Result<Channel> {
        let mut publisher = self.publisher.lock().await;
        let connection = match publisher.take() {
            Some(connection) if connection.status().connected() => connection,
            Some(_) | None => self.address.connect().await?,
        };
        let channel = publisher.insert(connection).create_channel().await?;
        // The lock only guards the connection, so other copies need not wait for the next request.
        drop(publisher);

        channel
            .confirm_select(ConfirmSelectOptions::default())
            .await?;
        Ok(channel)
    }
}

/// Returns the state of a queue. Fails, and closes the channel, if the queue is missing.
async fn inspect(channel: &Channel, queue: &str) -> lapin::Result<Queue> {
    let only_check = QueueDeclareOptions {
        passive: true,
        ..QueueDeclareOptions::default()
    };
    let declaration = channel.queue_declare(queue.into(), only_check, FieldTable::default());
    declaration.await
}

fn is_access_refused(error: &lapin::Error) -> bool {
    matches!(error.kind(), ErrorKind::ProtocolError(refusal) if refusal.get_id() == ACCESS_REFUSED)
}

/// Leaves out the URI, which has the password.
impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link")
            .field("queue", &self.address.queue)
            .finish_non_exhaustive()
    }
}
