//! [`Consumer`]: its settings, and the beginning and end of its run.

use std::{fmt, sync::Mutex, time::Duration};

use futures_util::TryFutureExt;
use sqlx::PgPool;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::{
    checking::{check, full_pool},
    delivery::Delivery,
    dispatching::{dispatcher::Dispatcher, progress::Progress, worker::Worker},
    health::{Health, Status},
    receiving::{id_source::IdSource, receiver::Receiver},
    retrying::pause::Pause,
    settings::{HandlerKind, Settings},
    source::Source,
    timeouts::{self, LONGEST_WAIT},
};
use crate::consumer::{BoxError, Error, HandlerTransaction, Inbox, backoff::Backoff};

/// Receives messages from a broker, and runs a handler for each message that is not a duplicate.
///
/// [The module documentation](super) has an example, and explains how failures are handled.
#[must_use = "a consumer does nothing until you call `run`"]
pub struct Consumer {
    settings: Settings,
    health: Health,
}

impl Consumer {
    /// Creates a consumer with default settings. It records messages in `inbox`, takes its database
    /// connections from `pool`, and finds the id of each message with `id_source`.
    ///
    /// Give all instances of one service the same `name`. Give different names to services that
    /// must each process the same message. Whether such services can share an inbox depends on the
    /// inbox's message key, the columns that identify a message.
    ///
    /// If the message key includes a column `consumer`, as in `primary key (consumer, message_id)`,
    /// the name is stored in that column, and any number of services can share the inbox. In that
    /// case, do not change the name, because messages that were already processed would then count
    /// as new.
    ///
    /// If the message key has no such column, each service needs its own inbox. The first consumer
    /// registers its name in the table `inboxd.consumers`, and [`Consumer::run`] returns an error
    /// for a consumer with another name. Any role that may insert into the inbox can register a
    /// name.
    ///
    /// If the database has no schema `inboxd` either, the name cannot be checked. The consumer then
    /// refuses to start, unless you call [`Consumer::as_only_consumer`].
    pub fn new(name: impl Into<String>, inbox: Inbox, pool: PgPool, id_source: IdSource) -> Self {
        Self {
            settings: Settings::new(name.into(), inbox, pool, id_source),
            health: Health::default(),
        }
    }

    /// Declares that no other service uses the inbox, so that the consumer starts even if it
    /// [cannot check its name](Consumer::new). The name is still checked wherever that is possible.
    ///
    /// **If a second service does use the inbox, each skips the messages that the other has
    /// processed,** and nothing reports that.
    pub fn as_only_consumer(mut self) -> Self {
        self.settings.is_only_consumer = true;
        self
    }

    /// Sets the column of the inbox's message key in which the consumer's name is stored. The
    /// default is the column `consumer`, if the message key includes it.
    pub fn with_name_column(mut self, column: impl Into<String>) -> Self {
        self.settings.name_column = Some(column.into());
        self
    }

    /// Sets the function that returns a message's *ordering key*, such as a customer id.
    ///
    /// Messages with the same ordering key are processed in the order in which the broker delivers
    /// them, even across retries. They do not delay messages with other keys. Messages for which
    /// `key` returns `None` are processed in any order. When a message has been dead-lettered, the
    /// consumer continues with the next message that has the same key. After a restart, however,
    /// [a dead-lettered message can run again](super#dead-letters), out of order.
    ///
    /// `key` is called once for each delivery. If `key` panics, the delivery is never passed to the
    /// handler, because its place in the order is unknown.
    ///
    /// The default ordering key is [`Delivery::key`], so Kafka records are ordered without this
    /// method. The documentation of `RabbitSource` and `NatsSource` explains how to keep the order
    /// when several processes consume the same messages. On RabbitMQ, the queue must have no
    /// delivery limit (see `RabbitSource::without_delivery_limit`).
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

    /// Sets the function that provides the value of an additional column of the inbox, such as one
    /// column of a composite message key.
    ///
    /// `value` returns `Ok(Some(…))` with text or bytes, or `Ok(None)` for null. The consumer
    /// checks the column when it starts, and [`Consumer::run`] returns an error if the column does
    /// not match the inbox.
    ///
    /// `value` is called when a message arrives. If it fails, it is called again before the first
    /// attempt. If that call fails too, the message is dead-lettered, unless the consumer is
    /// [paused](super#if-every-message-fails). During a pause, `value` is called again before each
    /// retry until it succeeds. To dead-letter the message even during a pause, return
    /// [`Failure::reject`](crate::consumer::Failure::reject) from `value`.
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

    /// Makes the consumer process up to `size` messages in one transaction. It waits at most `wait`
    /// for a batch to fill. `size` is limited to the range from 1 to [`Inbox::MAX_BATCH`]. By
    /// default, each message has its own transaction.
    ///
    /// [`Consumer::run`] still calls its handler for each message, whereas
    /// [`Consumer::run_batches`] calls it once for the batch. If the handler fails, the whole batch
    /// is rolled back, and the failed message is retried separately from the others. A failure
    /// within a batch does not use up an attempt.
    ///
    /// Concurrent batches that update the same rows can deadlock, which reduces throughput. To
    /// avoid deadlocks, use the key of those rows as the ordering key in [`Consumer::ordered_by`],
    /// or set the concurrency to 1.
    pub fn with_batches(mut self, size: usize, wait: Duration) -> Self {
        self.settings.batch_size = size.clamp(1, Inbox::MAX_BATCH);
        self.settings.batch_wait = wait.min(LONGEST_WAIT);
        self
    }

    /// Sets the maximum number of transactions that run at the same time. The value is limited to
    /// the range from 1 to the pool's maximum number of connections.
    ///
    /// The default is half of the pool's connections, but at most 10. That leaves a second
    /// connection for each handler.
    pub fn with_concurrency(mut self, concurrency: usize) -> Self {
        let connections = self.settings.pool.options().get_max_connections() as usize;
        self.settings.concurrency = concurrency.min(connections).max(1);
        self
    }

    /// Sets the *prefetch*, the maximum number of messages that the consumer keeps in memory. The
    /// default is 1,000 messages. A message counts until its acknowledgement has ended.
    ///
    /// Messages that are waiting for a retry count towards the prefetch, and so do later messages
    /// with the same ordering key. If waiting messages fill the prefetch, the consumer receives no
    /// new messages, whatever their ordering key. Lower the prefetch if several processes share
    /// messages that are slow to process.
    pub fn with_prefetch(mut self, messages: usize) -> Self {
        self.settings.demand.prefetch = messages.max(1);
        self
    }

    /// Limits the total size, in bytes, of the payloads that the consumer keeps in memory. This
    /// limit applies in addition to [`Consumer::with_prefetch`]. The default is 64 MiB.
    ///
    /// The process needs more than that, because a running transaction has a copy of its payloads,
    /// and the source has buffers. On Kafka, those take up to 24 MiB, plus one fetch for each
    /// broker. A fetch has up to 1 MiB for each partition, and 50 MiB in all. Headers and keys do
    /// not count towards the limit.
    ///
    /// This limit hardly helps with a compressed Kafka backlog, because librdkafka limits a fetch
    /// by its compressed size, and unpacks all of it. Setting `queued.max.messages.kbytes` to 4096
    /// limits a fetch to that size too, but librdkafka then serves only a few partitions at a time.
    ///
    /// RabbitMQ has no prefetch in bytes, so the consumer can hold a whole prefetch of messages if
    /// their size rises suddenly. With very mixed sizes, a low limit also causes reconnections: we
    /// saw 53 in 39 seconds at 4 MiB, and one with the default.
    pub fn with_prefetch_bytes(mut self, bytes: usize) -> Self {
        self.settings.demand.prefetch_bytes = bytes.max(1);
        self
    }

    /// Sets how many times the handler may fail for a message before that message is dead-lettered.
    /// The default is 8 attempts, which take about 20 seconds with the default backoff. A
    /// [pause](super#if-every-message-fails) can give a message more attempts, but never fewer.
    ///
    /// If the broker takes a message back and redelivers it, the message continues with its
    /// remaining attempts. Each process counts for itself, and a restart resets its counts.
    ///
    /// A lost database connection normally uses up no attempt, but a message can itself crash its
    /// database session. If a message loses its connection 8 times in a row while the database
    /// responds on other connections, each further loss therefore uses up an attempt.
    pub fn with_attempts(mut self, attempts: u32) -> Self {
        self.settings.retry.attempts = attempts.max(1);
        self
    }

    /// Sets how long a message may keep failing with an error that looks like an outage, while
    /// other messages are processed. After that time, the message is dead-lettered. An example is a
    /// message whose statement always times out (see
    /// [`ErrorKind::Blocked`](crate::consumer::ErrorKind::Blocked)). The default is 10 minutes.
    ///
    /// Time does not count towards this limit during an outage that affects all messages, or while
    /// the consumer is paused. Lock waits and deadlocks never count towards it either.
    ///
    /// If a message is still failing after this time without using up attempts, for example because
    /// the handler keeps postponing it, the consumer logs a warning at this interval.
    pub fn with_patience(mut self, patience: Duration) -> Self {
        self.settings.retry.patience = patience;
        self
    }

    /// Sets the delay before a retry. The delay starts at `first`, and doubles with each retry
    /// until it reaches `longest`. Each delay is shortened at random by up to half. The defaults
    /// are 200 milliseconds and 10 seconds.
    ///
    /// While the consumer is [paused](super#if-every-message-fails), the same delays apply between
    /// its rounds of retries.
    pub fn with_backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.settings.retry.backoff = Backoff { first, longest };
        self
    }

    /// Sets how many different messages must fail in a row before the consumer
    /// [pauses](super#if-every-message-fails). The default is `Some(10)`. The same number limits
    /// how many messages can be dead-lettered in quick succession while no handler commits.
    ///
    /// `None` turns the pause off. If a queue contains only bad messages, all of them are then
    /// dead-lettered. However, good messages are also dead-lettered during an outage of a service
    /// that the handler needs. To prevent that, return
    /// [`Failure::retry_after`](crate::consumer::Failure::retry_after) while that service is down.
    /// Database outages never use up attempts, regardless of this setting.
    pub fn with_pause_threshold(mut self, failures: Option<usize>) -> Self {
        self.settings.pause_threshold = failures.map(|failures| failures.max(1));
        self
    }

    /// Sets the time limit for one transaction, including the handlers of all its messages. A
    /// handler that is still running at the limit is cancelled, and counts as failed. The default
    /// is [the inbox's limit](Inbox::with_timeout) of one minute, so **raise it if a message can
    /// take longer**, or that message is dead-lettered.
    ///
    /// Each transaction sets `statement_timeout` to the limit plus 1 second, so that the server
    /// ends a running statement too. That setting counts for each statement, so locks can last for
    /// twice the limit. It does not end a commit, which runs deferred triggers and can wait for a
    /// standby. If a statement is still running 5 seconds after the limit, the consumer closes the
    /// connection. That counts as a [lost connection](Consumer::with_attempts), and not as a
    /// failure of the handler.
    ///
    /// The limit also ends the wait for a connection that has gone silent, so a higher limit delays
    /// the recovery from a failover. To release the locks of such a connection, each transaction
    /// sets `idle_in_transaction_session_timeout` to the limit plus 15 seconds.
    ///
    /// If either setting has a lower value other than 0 when the consumer starts, it is left
    /// unchanged.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.settings.inbox.timeout = timeout;
        self
    }

    /// Sets how long transactions in progress may take to finish at shutdown. The default is 20
    /// seconds, because Kubernetes by default kills a pod after 30 seconds.
    ///
    /// When that time has passed, the unfinished transactions are rolled back, and the broker
    /// redelivers their messages. [`Consumer::run`] logs a warning, and still returns `Ok`.
    ///
    /// The consumer then disconnects from the broker. It waits for that during the time that is
    /// left, but for at least 2 and at most 10 seconds.
    pub fn with_shutdown_timeout(mut self, timeout: Duration) -> Self {
        self.settings.shutdown_timeout = timeout;
        self
    }

    /// Sets a function that is called with the tracing span of each attempt to process a message.
    /// `hook` is called before the span is entered.
    ///
    /// The handler runs in that span, which is named `process`. The span has OpenTelemetry's
    /// messaging fields, and a field with the message's `traceparent` header. With
    /// `tracing-opentelemetry`, the following hook continues the producer's trace:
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

    /// Returns a handle that reports whether this consumer is working or paused. Call this method
    /// before [`Consumer::run`], which takes ownership of the consumer.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health.clone()
    }

    /// Processes messages from `source` until the future `shutdown` completes or the source ends.
    /// At shutdown, transactions in progress have [a limited time](Consumer::with_shutdown_timeout)
    /// to finish, and all other unacknowledged messages are returned to the broker.
    ///
    /// `handler` is an `async fn` or a closure that takes a [`HandlerTransaction`] and a
    /// [`Delivery`], and returns `Result<(), E>`. `E` can be any error type that converts into
    /// [`BoxError`], including `anyhow::Error`. A closure that uses `?` must name its error type,
    /// for example by ending with `anyhow::Ok(())` or `Ok::<_, MyError>(())`.
    ///
    /// The handler is cloned for each message, so it should borrow any shared state, or hold it in
    /// an `Arc`.
    ///
    /// # CPU-heavy work
    /// All calls of the handler run on the one task that awaits this method, whatever the
    /// concurrency. They therefore share one core, and a call that computes or blocks holds up all
    /// others. Move such work to another thread, and use the transaction when it has returned:
    /// ```no_run
    /// use inboxd::consumer::{HandlerTransaction, broker::Delivery};
    /// # fn make_thumbnail(_: &[u8]) -> Vec<u8> { Vec::new() }
    ///
    /// async fn store(mut work: HandlerTransaction, image: Delivery) -> anyhow::Result<()> {
    ///     let thumbnail = tokio::task::spawn_blocking(move || make_thumbnail(&image.payload));
    ///     let insert = sqlx::query("insert into thumbnails (image) values ($1)");
    ///     insert.bind(thumbnail.await?).execute(&mut *work).await?;
    ///     Ok(())
    /// }
    /// ```
    /// At the [time limit](Consumer::with_timeout), the handler is cancelled, but the thread runs
    /// to its end.
    ///
    /// # Errors
    /// Returns an error only if retrying cannot help, as in these cases:
    ///
    /// - A password is wrong.
    /// - The queue or the dead-letter queue does not exist.
    /// - The inbox does not exist when the consumer starts.
    /// - The consumer's columns do not match the inbox.
    /// - A consumer with another name is registered for the inbox.
    /// - The consumer [cannot check its name](Consumer::as_only_consumer).
    /// - The consumer uses [`Consumer::ordered_by`] on a queue that may have a delivery limit.
    /// - Kafka refuses the member, for example because its `group.instance.id` is in use.
    /// - A message is damaged, or the broker's client library cannot parse it or has failed.
    pub async fn run<S, F, E>(
        self,
        source: S,
        shutdown: impl Future,
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Result<(), Error>
    where
        S: Source,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        // With `HandlerKind::PerMessage`, each call has exactly one delivery.
        let handler = move |transaction, mut deliveries: Vec<Delivery>| {
            handler(transaction, deliveries.remove(0))
        };
        self.run_until_shutdown(source, shutdown, handler).await
    }

    /// Processes messages as [`Consumer::run`] does, but calls `handler` only once for each
    /// transaction, so that it can write the work of a whole batch with one statement. Set the size
    /// of the batches with [`Consumer::with_batches`], or each will have only one message.
    ///
    /// The handler gets the new messages of the batch, in the order in which they were received.
    /// The list is never empty, and contains no duplicates. **If the handler returns `Ok`, all of
    /// these messages count as processed,** including any that it has skipped.
    ///
    /// **A batch keeps the messages of one ordering key together.** If several of them match the
    /// same row, `update … from unnest(…)` applies only one, and silently loses the others. An
    /// upsert fails instead, so the batch is split. Combine such messages first, as the example
    /// does with `group by`. To test this, pass the handler a batch with a repeated key through
    /// [`HandlerTransaction::run`]. A test with a `Consumer` would pass, because the parts succeed.
    ///
    /// # If the handler fails
    /// The whole batch is rolled back, and is retried as follows:
    ///
    /// - After an error, a panic, a timeout or [`Failure::reject`], the batch is halved, until the
    ///   message at fault is alone. Only then can that message use up an attempt or be
    ///   dead-lettered. The other messages are committed, and each ordering key keeps its order.
    /// - After [`Failure::retry_after`], the whole batch waits for the requested time. If it is
    ///   postponed again, it is halved, and both halves wait. [`Delivery::attempt`] rises only
    ///   once a message is postponed alone. Isolating it takes several waits, so use
    ///   [`Consumer::run`] for a handler that postpones single messages.
    /// - While the database is unavailable, the batch keeps its size. It is halved if the handler
    ///   itself keeps getting such an error, because one message may be crashing the session.
    ///
    /// Each split is [counted](crate::consumer::describe_metrics), and a warning with its error is
    /// logged at most once a minute for each kind of error.
    ///
    /// # Tracing
    /// A call with several messages runs in a span of its own, which is named `process`. Its
    /// messages get their own spans only if there is [a span hook](Consumer::with_span_hook), and
    /// the call's span is then linked to them.
    ///
    /// # Errors
    /// Returns an error in the same cases as [`Consumer::run`].
    ///
    /// # Examples
    /// ```no_run
    /// use std::time::Duration;
    /// use inboxd::consumer::{Failure, HandlerTransaction, broker::{Consumer, Delivery, Source}};
    ///
    /// async fn book(mut work: HandlerTransaction, batch: Vec<Delivery>) -> anyhow::Result<()> {
    ///     let (mut accounts, mut amounts) = (Vec::new(), Vec::new());
    ///     for delivery in &batch {
    ///         let (account, cents): (String, i64) =
    ///             serde_json::from_slice(&delivery.payload).map_err(Failure::reject)?;
    ///         accounts.push(account);
    ///         amounts.push(cents);
    ///     }
    ///     let update = sqlx::query(
    ///         "update accounts set balance = balance + total
    ///         from (select id, sum(cents) as total
    ///             from unnest($1::text[], $2::bigint[]) as payments (id, cents)
    ///             group by id) as totals
    ///         where accounts.id = totals.id",
    ///     );
    ///     update.bind(accounts).bind(amounts).execute(&mut *work).await?;
    ///     Ok(())
    /// }
    ///
    /// # async fn example(consumer: Consumer, source: impl Source) -> anyhow::Result<()> {
    /// consumer
    ///     .with_batches(100, Duration::from_millis(10))
    ///     .run_batches(source, tokio::signal::ctrl_c(), book)
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// [`Failure::reject`]: crate::consumer::Failure::reject
    /// [`Failure::retry_after`]: crate::consumer::Failure::retry_after
    pub async fn run_batches<S, F, E>(
        mut self,
        source: S,
        shutdown: impl Future,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
    ) -> Result<(), Error>
    where
        S: Source,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        self.settings.handler_kind = HandlerKind::PerBatch;
        self.run_until_shutdown(source, shutdown, handler).await
    }

    /// Consumes with either kind of handler, and then disconnects from the broker.
    async fn run_until_shutdown<S, F, E>(
        mut self,
        mut source: S,
        shutdown: impl Future,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
    ) -> Result<(), Error>
    where
        S: Source,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        let handler = move |transaction, deliveries| handler(transaction, deliveries).err_into();
        // `shutdown` only cancels this token, so that transactions in progress can finish. They are
        // dropped if `shutdown_is_overdue` completes first.
        let stopping = CancellationToken::new();
        let shutdown_timeout = self.settings.shutdown_timeout;
        let mut stopping_since = None;
        let shutdown_is_overdue = async {
            shutdown.await;
            stopping_since = Some(Instant::now());
            stopping.cancel();
            sleep(shutdown_timeout).await;
            tracing::warn!(
                "the shutdown exceeded its time limit of {shutdown_timeout:?}, so transactions in \
                 progress are rolled back and the broker will redeliver their messages; you can \
                 raise the limit with Consumer::with_shutdown_timeout"
            );
        };

        let result = tokio::select! {
            result = self.consume(&mut source, &stopping, handler) => result,
            () = shutdown_is_overdue => Ok(()),
        };

        let time_used = stopping_since.map_or(Duration::ZERO, |since| since.elapsed());
        let limit = timeouts::for_disconnect(shutdown_timeout.saturating_sub(time_used));
        if timeout(limit, source.close()).await.is_err() {
            tracing::warn!("disconnecting from the broker timed out after {limit:.0?}");
        }
        result
    }

    /// Checks the inbox, and then processes messages until `stopping` is cancelled, the source
    /// ends, or an error occurs that retrying cannot fix.
    async fn consume<S, F>(
        &mut self,
        source: &mut S,
        stopping: &CancellationToken,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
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

        source.set_health(self.health.clone());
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
            refused_dead_letters: Mutex::default(),
            stuck_logged_at: Mutex::new(Instant::now()),
            has_backlog: Default::default(),
        };
        let pool = &self.settings.pool;
        tokio::select! {
            // The pool is examined before the regular check can take its last connection.
            biased;
            never = full_pool::watch(pool, &progress, &self.health) => match never {},
            error = check::watch_database(&self.settings, &self.health) => Err(error),
            result = Dispatcher::new(&worker).run(receiver.into_stream(), handler) => result,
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
