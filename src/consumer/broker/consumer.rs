//! The settings of a consumer.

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
    /// A consumer with the defaults. It notices that the database is away after the pool's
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

    /// Processes the messages of each key in the broker's order, also across retries, while other
    /// keys go on. Messages for which `key` returns `None` have no order. A dead letter leaves the
    /// order, and the next message of its key goes on.
    ///
    /// The default is [`Delivery::key`], so Kafka needs no setting. `RabbitSource` and `NatsSource`
    /// describe what order needs if there are several processes.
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

    /// Sets further columns of the inbox: the rest of a composite key, and required columns. An
    /// error rejects the message. If a required column stays null, it waits as in an outage.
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

    /// Processes up to `size` messages in one transaction with one claim, and waits at most `wait`
    /// for a batch to fill. The size is at most [`Inbox::MAX_BATCH`]. The default is no batches.
    ///
    /// The handler still runs for each message. If one fails, the batch is rolled back, the others
    /// run again without it, and it runs alone. Only a failure alone uses up an attempt.
    ///
    /// Batches that update the same rows can deadlock, which costs time. Avoid it with
    /// [`Consumer::ordered_by`] the key of those rows, or with a concurrency of 1.
    pub fn with_batches(mut self, size: usize, wait: Duration) -> Self {
        self.batch_size = size.clamp(1, Inbox::MAX_BATCH);
        self.batch_wait = wait.min(LONGEST_WAIT);
        self
    }

    /// How many transactions run at the same time, if the pool has as many connections. The default
    /// is 10. If handlers use the pool too, it must be larger than this.
    pub fn with_concurrency(mut self, concurrency: usize) -> Self {
        self.concurrency = concurrency.max(1);
        self
    }

    /// How many messages the consumer holds, which bounds its memory. The default is 1,000.
    ///
    /// Messages that wait for a retry or behind one count too. If they fill the prefetch, other
    /// keys have to wait. Lower it if several processes share slow work.
    pub fn with_prefetch(mut self, messages: usize) -> Self {
        self.prefetch = messages.max(1);
        self
    }

    /// How often a handler may fail before its message is dead-lettered. The default is 8, which
    /// takes about 20 seconds.
    ///
    /// A message that loses its connection again and again, while the database answers others, may
    /// be the cause. After 8 such losses in a row, further ones count as failures.
    pub fn with_attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts.max(1);
        self
    }

    /// The pause before a message is tried again. It doubles from `first` to `longest`, and a
    /// random part of up to half is taken off. The default is 200 ms to 10 seconds.
    pub fn with_backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.backoff = Backoff { first, longest };
        self
    }

    /// The longest time for one transaction. The default is 5 minutes.
    ///
    /// A statement that is still running 5 seconds later looks like a silent server. It counts as a
    /// [lost connection](Consumer::with_attempts).
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Calls `hook` with the span of each attempt at a message, before the span is entered.
    ///
    /// The handler runs in that span, `process`. Its fields have OpenTelemetry's names for
    /// messaging, and the header `traceparent` is a field too. With `tracing-opentelemetry`, this
    /// continues the producer's trace:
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
