//! [`Consumer`] and the builder methods that configure it.

use std::{
    fmt,
    sync::atomic::{AtomicBool, AtomicUsize},
    time::Duration,
};

use sqlx::PgPool;
use tracing::Span;

use super::{Delivery, Demand, Health, IdSource, Status, queue::LONGEST_WAIT};
use crate::consumer::{BoxError, Inbox, backoff::Backoff};

type FindKey = dyn Fn(&Delivery) -> Option<String> + Send + Sync;
type FindValue = dyn Fn(&Delivery) -> Result<Option<Vec<u8>>, BoxError> + Send + Sync;
type SpanHook = dyn Fn(&Span, &Delivery) + Send + Sync;

/// Processes the messages of a broker. [The module](super) has an example and the rules.
#[must_use = "a consumer does nothing until it runs"]
pub struct Consumer {
    pub(super) name: String,
    /// The column that stores the name. The check at the start finds the default one.
    pub(super) name_column: Option<String>,
    pub(super) has_own_ids: bool,
    /// True if neither the key nor the ids have the name, so no other consumer may use the inbox.
    pub(super) is_alone: bool,
    pub(super) inbox: Inbox,
    pub(super) pool: PgPool,
    pub(super) id_source: IdSource,
    pub(super) find_key: Option<Box<FindKey>>,
    pub(super) columns: Vec<(String, Box<FindValue>)>,
    pub(super) span_hook: Option<Box<SpanHook>>,
    pub(super) concurrency: usize,
    pub(super) demand: Demand,
    pub(super) batch_size: usize,
    pub(super) batch_wait: Duration,
    pub(super) attempts: u32,
    pub(super) backoff: Backoff,
    pub(super) timeout: Duration,
    pub(super) patience: Duration,
    pub(super) shutdown_timeout: Duration,
    pub(super) health: Health,
    pub(super) processed: AtomicUsize,
    pub(super) has_met_new_message: AtomicBool,
}

impl Consumer {
    /// Creates a consumer with default settings. Replicas that share their work have the same name.
    /// Services that must each process a message have different names.
    ///
    /// If the inbox's key has a column `consumer`, as in `primary key (consumer, message_id)`, the
    /// name is stored there, and any number of services can share the inbox. Do not change the name
    /// then, or old messages count as new.
    ///
    /// Otherwise the inbox serves one name, and another needs [`Consumer::with_own_ids`] or is
    /// refused at its start. The first name is remembered if inboxd has set up the database, and
    /// the role is the inbox's owner or one of its `consumer_roles`. **If not, a second name is
    /// refused only while the first is connected, and at other times skips the first's messages.**
    pub fn new(name: impl Into<String>, inbox: Inbox, pool: PgPool, id_source: IdSource) -> Self {
        Self {
            name: name.into(),
            name_column: None,
            has_own_ids: false,
            is_alone: true,
            concurrency: (pool.options().get_max_connections() as usize / 2).clamp(1, 10),
            inbox,
            pool,
            id_source,
            find_key: None,
            columns: Vec::new(),
            span_hook: None,
            demand: Demand::default(),
            batch_size: 1,
            batch_wait: Duration::ZERO,
            attempts: 8,
            backoff: Backoff::DEFAULT,
            timeout: Duration::from_secs(300),
            patience: Duration::from_secs(600),
            shutdown_timeout: Duration::from_secs(20),
            health: Health::default(),
            processed: AtomicUsize::new(0),
            has_met_new_message: AtomicBool::new(false),
        }
    }

    /// Stores the consumer's name in this column of the inbox's key, in place of `consumer`.
    pub fn with_name_column(mut self, column: impl Into<String>) -> Self {
        self.name_column = Some(column.into());
        self
    }

    /// Stores [an id](crate::consumer::MessageId::for_consumer) that is derived from the message's
    /// id and the consumer's name. Of the services that share an inbox whose key is the id alone,
    /// all but one need this. Messages that were stored without it count as new.
    pub fn with_own_ids(mut self) -> Self {
        self.has_own_ids = true;
        self
    }

    /// Processes messages with the same key in the broker's order, even across retries. Other keys
    /// are not held up, and messages for which `key` returns `None` are not ordered. Once a message
    /// is dead-lettered, the next message with its key is processed.
    ///
    /// The default is [`Delivery::key`], so Kafka needs no setting. `RabbitSource` and `NatsSource`
    /// describe how to keep the order when several processes consume.
    ///
    /// ```no_run
    /// # fn example(consumer: inboxd::consumer::broker::Consumer) {
    /// let consumer = consumer.ordered_by(|delivery| delivery.header("account").map(String::from));
    /// # }
    /// ```
    pub fn ordered_by(
        mut self,
        key: impl Fn(&Delivery) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.find_key = Some(Box::new(key));
        self.demand.is_ordered = true;
        self
    }

    /// Sets a column of the inbox row, such as a part of a composite key, to text or bytes. `None`
    /// is null. If `value` fails, the message is dead-lettered. The column is checked at the start.
    ///
    /// ```no_run
    /// # fn example(consumer: inboxd::consumer::broker::Consumer) {
    /// let consumer = consumer
    ///     .with_column("tenant", |delivery| Ok(delivery.header("tenant").map(String::from)))
    ///     .with_column("payload", |delivery| Ok(Some(delivery.payload.clone())));
    /// # }
    /// ```
    pub fn with_column<V: Into<Vec<u8>>>(
        mut self,
        column: impl Into<String>,
        value: impl Fn(&Delivery) -> Result<Option<V>, BoxError> + Send + Sync + 'static,
    ) -> Self {
        let find = move |delivery: &Delivery| Ok(value(delivery)?.map(Into::into));
        self.columns.push((column.into(), Box::new(find)));
        self
    }

    /// Processes up to `size` messages in one transaction, and waits at most `wait` for a batch to
    /// fill. The size is at most [`Inbox::MAX_BATCH`]. The default is no batches.
    ///
    /// The handler still runs once per message. If it fails, the batch is rolled back and the
    /// failed message is retried separately. A failure within a batch does not use up an attempt.
    ///
    /// Batches that update the same rows can deadlock, which costs time. To avoid that, pass the
    /// key of those rows to [`Consumer::ordered_by`], or use a concurrency of 1.
    pub fn with_batches(mut self, size: usize, wait: Duration) -> Self {
        self.batch_size = size.clamp(1, Inbox::MAX_BATCH);
        self.batch_wait = wait.min(LONGEST_WAIT);
        self
    }

    /// Sets how many transactions run at once, up to the size of the pool. The default is half of
    /// the pool and at most 10, which leaves a second connection for each handler.
    pub fn with_concurrency(mut self, concurrency: usize) -> Self {
        let connections = self.pool.options().get_max_connections() as usize;
        self.concurrency = concurrency.min(connections).max(1);
        self
    }

    /// Sets how many messages the consumer keeps in memory at most. The default is 1,000.
    ///
    /// Messages that wait for a retry count too, as do those queued behind them. If they reach the
    /// limit, all keys wait. Lower the limit if several processes share slow work.
    pub fn with_prefetch(mut self, messages: usize) -> Self {
        self.demand.prefetch = messages.max(1);
        self
    }

    /// Limits the prefetch by the size of the payloads too. The default is 64 MiB. The broker's
    /// client can buffer about as much again.
    pub fn with_prefetch_bytes(mut self, bytes: usize) -> Self {
        self.demand.prefetch_bytes = bytes.max(1);
        self
    }

    /// How often a handler may fail before its message is dead-lettered. The default is 8, which
    /// takes about 20 seconds.
    ///
    /// A message may itself crash its database session. If it loses its connection 8 times in a row
    /// while the database answers other connections, further losses count as failures.
    pub fn with_attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts.max(1);
        self
    }

    /// Dead-letters a message that has been [blocked](crate::consumer::ErrorKind::Blocked) for this
    /// long while others were processed, such as one whose statement always times out. The default
    /// is 10 minutes, because RabbitMQ takes a message back after 30, which starts the count again.
    /// Outages that stop all messages, lock waits and deadlocks never count.
    pub fn with_patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Sets the pause before a retry. It doubles from `first` up to `longest`, and is shortened at
    /// random by up to half. The default is 200 ms to 10 seconds.
    pub fn with_backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.backoff = Backoff { first, longest };
        self
    }

    /// Sets the time limit for one transaction, including its handlers. The default is 5 minutes.
    ///
    /// If a statement is still running 5 seconds after the limit, the connection is closed. That
    /// counts as a [lost connection](Consumer::with_attempts), not as a failure of the handler.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long transactions may take to finish at shutdown. The default is 20 seconds,
    /// because Kubernetes kills a pod after 30.
    pub fn with_shutdown_timeout(mut self, timeout: Duration) -> Self {
        self.shutdown_timeout = timeout;
        self
    }

    /// Calls `hook` with the span of each attempt at a message, before the span is entered.
    ///
    /// The handler runs in that span, which is named `process`. It has OpenTelemetry's messaging
    /// fields and the header `traceparent`. With `tracing-opentelemetry`, this hook continues the
    /// producer's trace:
    ///
    /// ```text
    /// consumer.with_span_hook(|span, delivery| {
    ///     let parent = delivery.header("traceparent").unwrap_or_default();
    ///     let carrier = HashMap::from([("traceparent".to_owned(), parent.to_owned())]);
    ///     let _ = span.set_parent(TraceContextPropagator::new().extract(&carrier));
    /// })
    /// ```
    pub fn with_span_hook(
        mut self,
        hook: impl Fn(&Span, &Delivery) + Send + Sync + 'static,
    ) -> Self {
        self.span_hook = Some(Box::new(hook));
        self
    }

    /// A handle that reports whether this consumer is working or paused.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health.clone()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.health.set_phase(Status::Stopped);
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
