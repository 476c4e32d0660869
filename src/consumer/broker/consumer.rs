//! [`Consumer`] and the builder methods that configure it.

use std::{fmt, time::Duration};

use sqlx::PgPool;
use tracing::Span;

use super::{Delivery, Health, IdSource, queue::LONGEST_WAIT};
use crate::consumer::{BoxError, Inbox, Message, backoff::Backoff};

type FindKey = dyn Fn(&Delivery) -> Option<String> + Send + Sync;
type SetColumns = dyn Fn(Message, &Delivery) -> Result<Message, BoxError> + Send + Sync;
type SpanHook = dyn Fn(&Span, &Delivery) + Send + Sync;

/// Processes the messages of a broker. [The module](super) has an example and the rules.
#[must_use = "a consumer does nothing until it runs"]
pub struct Consumer {
    pub(super) inbox: Inbox,
    pub(super) pool: PgPool,
    pub(super) id_source: IdSource,
    pub(super) find_key: Option<Box<FindKey>>,
    pub(super) set_columns: Option<Box<SetColumns>>,
    pub(super) span_hook: Option<Box<SpanHook>>,
    pub(super) concurrency: usize,
    pub(super) prefetch: usize,
    pub(super) batch_size: usize,
    pub(super) batch_wait: Duration,
    pub(super) attempts: u32,
    pub(super) backoff: Backoff,
    pub(super) timeout: Duration,
    pub(super) health: Health,
}

impl Consumer {
    /// Creates a consumer with default settings. It detects a database outage only after the pool's
    /// `acquire_timeout`.
    pub fn new(inbox: Inbox, pool: PgPool, id_source: IdSource) -> Self {
        Self {
            inbox,
            pool,
            id_source,
            find_key: None,
            set_columns: None,
            span_hook: None,
            concurrency: 10,
            prefetch: 1_000,
            batch_size: 1,
            batch_wait: Duration::ZERO,
            attempts: 8,
            backoff: Backoff::DEFAULT,
            timeout: Duration::from_secs(300),
            health: Health::new(),
        }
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
        self
    }

    /// Sets more columns of the inbox row, such as the rest of a composite key. If `set` fails, the
    /// message is dead-lettered. If a required column stays null, the message is retried.
    ///
    /// ```no_run
    /// # fn example(consumer: inboxd::consumer::broker::Consumer) {
    /// let consumer = consumer.with_columns(|message, delivery| {
    ///     let tenant = delivery.header("tenant").ok_or("the header `tenant` is missing")?;
    ///     Ok(message.with("tenant", tenant).with_bytes("payload", &delivery.payload))
    /// });
    /// # }
    /// ```
    pub fn with_columns(
        mut self,
        set: impl Fn(Message, &Delivery) -> Result<Message, BoxError> + Send + Sync + 'static,
    ) -> Self {
        self.set_columns = Some(Box::new(set));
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

    /// Sets how many transactions run at once, up to the size of the pool. The default is 10. If
    /// handlers take connections from the same pool, the pool must be larger than this.
    pub fn with_concurrency(mut self, concurrency: usize) -> Self {
        self.concurrency = concurrency.max(1);
        self
    }

    /// Sets how many messages the consumer keeps in memory at most. The default is 1,000.
    ///
    /// Messages that wait for a retry count too, as do those queued behind them. If they reach the
    /// limit, all keys wait. Lower the limit if several processes share slow work.
    pub fn with_prefetch(mut self, messages: usize) -> Self {
        self.prefetch = messages.max(1);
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
        self.health.stop();
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("inbox", &self.inbox.label)
            .finish_non_exhaustive()
    }
}
