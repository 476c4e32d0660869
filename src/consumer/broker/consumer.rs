//! [`Consumer`]: its settings, and the beginning and end of its run.

use std::{fmt, sync::Mutex, time::Duration};

use futures_util::TryFutureExt;
use sqlx::PgPool;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::{
    check,
    delivery::Delivery,
    dispatcher::Dispatcher,
    health::{Health, Status},
    id_source::IdSource,
    pause::Pause,
    progress::Progress,
    receiver::Receiver,
    settings::Settings,
    source::Source,
    timeouts::ANSWER_TIMEOUT,
    worker::Worker,
};
use crate::consumer::{
    BoxError, Error, HandlerTransaction, Inbox,
    backoff::{Backoff, LONGEST_WAIT},
};

/// Processes the messages of a broker. [The module](super) has an example and the rules.
#[must_use = "a consumer does nothing until it runs"]
pub struct Consumer {
    settings: Settings,
    health: Health,
}

impl Consumer {
    /// Creates a consumer with default settings. Replicas that share their work have the same name.
    /// Services that must each process a message have different names.
    ///
    /// If the inbox's key has a column `consumer`, as in `primary key (consumer, message_id)`, the
    /// name is stored there, and any number of services can share the inbox. Do not change the name
    /// then, or old messages count as new.
    ///
    /// Otherwise the inbox serves one name, and each further service needs an inbox of its own. The
    /// first name is registered in the schema `inboxd`, and another is refused at its start. Every
    /// role that may insert into the inbox can register. **If inboxd has not set up the database,
    /// nothing is checked, and a second service skips the messages of the first.** The start logs
    /// a warning then.
    pub fn new(name: impl Into<String>, inbox: Inbox, pool: PgPool, id_source: IdSource) -> Self {
        Self {
            settings: Settings::new(name.into(), inbox, pool, id_source),
            health: Health::default(),
        }
    }

    /// Stores the consumer's name in this column of the inbox's key, in place of `consumer`.
    pub fn with_name_column(mut self, column: impl Into<String>) -> Self {
        self.settings.name_column = Some(column.into());
        self
    }

    /// Processes messages with the same key in the broker's order, even across retries. Other keys
    /// are not held up, and messages for which `key` returns `None` are not ordered. Once a message
    /// is dead-lettered, the next message with its key is processed.
    ///
    /// `key` is called once for each delivery. If it panics, that delivery never reaches the
    /// handler, because its place in the order is unknown.
    ///
    /// The default is [`Delivery::key`], so Kafka needs no setting. `RabbitSource` and `NatsSource`
    /// describe how to keep the order when several processes consume. On RabbitMQ, the queue must
    /// have no delivery limit: see `RabbitSource::without_delivery_limit`.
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
        self.settings.find_key = Some(Box::new(key));
        self.settings.demand.is_ordered = true;
        self
    }

    /// Sets a column of the inbox row, such as a part of a composite key, to text or bytes. `None`
    /// is null. The column is checked at the start.
    ///
    /// `value` is called when a message arrives, and again before each attempt until it succeeds.
    /// If it fails at an attempt, the message is dead-lettered, unless
    /// [every message fails](super#if-every-message-fails). It can return
    /// [`Failure::reject`](crate::consumer::Failure::reject), which is final even then.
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
        self.settings.columns.push((column.into(), Box::new(find)));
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
        self.settings.batch_size = size.clamp(1, Inbox::MAX_BATCH);
        self.settings.batch_wait = wait.min(LONGEST_WAIT);
        self
    }

    /// Sets how many transactions run at once, up to the size of the pool. The default is half of
    /// the pool and at most 10, which leaves a second connection for each handler.
    pub fn with_concurrency(mut self, concurrency: usize) -> Self {
        let connections = self.settings.pool.options().get_max_connections() as usize;
        self.settings.concurrency = concurrency.min(connections).max(1);
        self
    }

    /// Sets how many messages the consumer keeps in memory at most. The default is 1,000.
    ///
    /// Messages that wait for a retry count too, as do those queued behind them. If they reach the
    /// limit, all keys wait. Lower the limit if several processes share slow work.
    pub fn with_prefetch(mut self, messages: usize) -> Self {
        self.settings.demand.prefetch = messages.max(1);
        self
    }

    /// Limits the prefetch by the size of the payloads too. The default is 64 MiB. The broker's
    /// client can buffer about as much again.
    pub fn with_prefetch_bytes(mut self, bytes: usize) -> Self {
        self.settings.demand.prefetch_bytes = bytes.max(1);
        self
    }

    /// How often a handler may fail before its message is dead-lettered. The default is 8, which
    /// takes about 20 seconds. No attempts are used up while
    /// [every message fails](super#if-every-message-fails).
    ///
    /// A message may itself crash its database session. If it loses its connection 8 times in a row
    /// while the database answers other connections, further losses count as failures.
    pub fn with_attempts(mut self, attempts: u32) -> Self {
        self.settings.retry.attempts = attempts.max(1);
        self
    }

    /// Dead-letters a message that has been [blocked](crate::consumer::ErrorKind::Blocked) for this
    /// long while others were processed, such as one whose statement always times out. The default
    /// is 10 minutes, because RabbitMQ takes a message back after 30, which starts the count again.
    /// Outages that stop all messages, pauses of the consumer, lock waits and deadlocks never
    /// count.
    pub fn with_patience(mut self, patience: Duration) -> Self {
        self.settings.retry.patience = patience;
        self
    }

    /// Sets the pause before a retry. It doubles from `first` up to `longest`, and is shortened at
    /// random by up to half. The default is 200 ms to 10 seconds. A consumer whose messages all
    /// fail pauses in the same way.
    pub fn with_backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.settings.retry.backoff = Backoff { first, longest };
        self
    }

    /// Sets how many different messages must fail in a row before the consumer
    /// [pauses](super#if-every-message-fails). The default is `Some(10)`. It is also the number of
    /// messages that can be dead-lettered in quick succession while no handler commits.
    ///
    /// `None` turns the pause off. A queue that holds only bad messages is then dead-lettered
    /// completely, but so are good messages during an outage of a service that the handler needs.
    /// To prevent that, return [`Failure::retry_after`](crate::consumer::Failure::retry_after).
    /// Outages of the database never use up attempts, whatever this setting is.
    pub fn with_pause_threshold(mut self, failures: Option<usize>) -> Self {
        self.settings.pause_threshold = failures.map(|failures| failures.max(1));
        self
    }

    /// Sets the time limit for one transaction, including its handlers. The default is 5 minutes.
    ///
    /// If a statement is still running 5 seconds after the limit, the connection is closed. That
    /// counts as a [lost connection](Consumer::with_attempts), not as a failure of the handler.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout;
        self
    }

    /// Sets how long transactions may take to finish at shutdown. The default is 20 seconds,
    /// because Kubernetes kills a pod after 30.
    ///
    /// After that time, transactions in progress are rolled back, and the broker delivers their
    /// messages again. [`Consumer::run`] logs a warning and still returns `Ok`.
    pub fn with_shutdown_timeout(mut self, timeout: Duration) -> Self {
        self.settings.shutdown_timeout = timeout;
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
        self.settings.span_hook = Some(Box::new(hook));
        self
    }

    /// A handle that reports whether this consumer is working or paused.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health.clone()
    }

    /// Processes messages until `shutdown` completes or the source ends. Transactions in progress
    /// then have time to finish, and all other messages are handed back to the broker.
    ///
    /// The handler is an `async fn` or a closure. It is cloned for each message, so it should
    /// borrow shared state or own an `Arc` of it. Its error is any error type or `anyhow::Error`. A
    /// closure that uses `?` must name that type, as `anyhow::Ok(())` or `Ok::<_, MyError>(())` do.
    ///
    /// All handlers share the task that awaits this method, so they must not block.
    ///
    /// # Errors
    /// Fails if retrying cannot help: a password is wrong, the queue or dead-letter queue does not
    /// exist, the columns do not match the inbox, the inbox is missing at startup or belongs to
    /// another consumer, an ordered queue may have a delivery limit, or the broker's client cannot
    /// parse a message or has died.
    pub async fn run<S, F, E>(
        mut self,
        mut source: S,
        shutdown: impl Future,
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Result<(), Error>
    where
        S: Source,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        let handler = move |transaction, delivery| handler(transaction, delivery).err_into();
        // `shutdown` only cancels this token, so that transactions in progress can finish. They are
        // dropped if `shutdown_is_overdue` completes first.
        let stopping = CancellationToken::new();
        let shutdown_timeout = self.settings.shutdown_timeout;
        let shutdown_is_overdue = async {
            shutdown.await;
            stopping.cancel();
            sleep(shutdown_timeout).await;
            tracing::warn!("the shutdown took too long; transactions in progress are rolled back");
        };

        let result = tokio::select! {
            result = self.consume(&mut source, &stopping, handler) => result,
            () = shutdown_is_overdue => Ok(()),
        };

        if timeout(ANSWER_TIMEOUT, source.close()).await.is_err() {
            tracing::warn!("timed out while disconnecting from the broker");
        }
        result
    }

    /// Checks the inbox, and then processes messages until `stopping` is cancelled, the source
    /// ends, or an error occurs that retrying cannot fix.
    async fn consume<S, F>(
        &mut self,
        source: &mut S,
        stopping: &CancellationToken,
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Result<(), Error>
    where
        S: Source,
        F: Future<Output = Result<(), BoxError>>,
    {
        let check = check::wait_for_inbox(&mut self.settings, &self.health);
        match stopping.run_until_cancelled(check).await {
            Some(result) => result?,
            None => return Ok(()),
        }

        let progress = Progress::default();
        let receiver = Receiver::new(source, self.settings.demand, &self.health, &progress);
        let pause = Pause::new(self.settings.pause_threshold, self.settings.retry.backoff);
        let worker = Worker {
            settings: &self.settings,
            health: &self.health,
            progress: &progress,
            stopping,
            system: S::SYSTEM,
            pause: Mutex::new(pause),
        };
        tokio::select! {
            result = Dispatcher::new(&worker).run(receiver.into_stream(), handler) => result,
            error = check::watch_database(&self.settings, &self.health) => Err(error),
        }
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
            .field("name", &self.settings.name)
            .finish_non_exhaustive()
    }
}
