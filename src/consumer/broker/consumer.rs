//! The loop that every broker shares: take a delivery, process it, settle it. Nothing is
//! acknowledged before its commit.

use std::{
    any::Any,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, stream};
use sqlx::PgPool;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Delivery, IdSource, Receipt, Source};
use crate::consumer::{
    BoxError, Disposition, Error, ErrorKind, HandlerTransaction, Inbox, Message, backoff,
};

/// The longest wait for a broker's answer to an acknowledgement, and for a source to close.
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);

/// The time to finish the deliveries in progress after the shutdown. Kubernetes kills a process
/// after 30 seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// Processes the messages of a broker. [The module](super) lists the rules.
///
/// # Examples
/// ```no_run
/// # use inboxd::consumer::{Inbox, broker::{Consumer, IdSource, Source}};
/// # async fn example(source: impl Source, pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
/// let consumer = Consumer::new(Inbox::new("inbox")?, pool, IdSource::header("event-id"));
/// let shutdown = async { drop(tokio::signal::ctrl_c().await) };
/// let run = consumer.run(source, shutdown, async |mut transaction, delivery| {
///     let query = sqlx::query("insert into orders (body) values ($1)").bind(&delivery.payload);
///     query.execute(&mut *transaction).await?;
///     Ok(())
/// });
/// run.await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Consumer {
    inbox: Inbox,
    pool: PgPool,
    id_source: IdSource,
    concurrency: usize,
    attempts: u32,
    timeout: Duration,
}

/// What the broker is told about a delivery.
enum Settlement {
    Ack,
    /// Nothing, because the consumer stops. The broker delivers it again.
    Keep,
    DeadLetter(String),
}

impl Consumer {
    /// A consumer with the defaults. The pool should have a connection for each delivery that is
    /// processed at the same time.
    #[must_use]
    pub fn new(inbox: Inbox, pool: PgPool, id_source: IdSource) -> Self {
        Self {
            inbox,
            pool,
            id_source,
            concurrency: 10,
            attempts: 8,
            timeout: Duration::from_secs(300),
        }
    }

    /// How many deliveries are processed at the same time. The default is 10. Only 1 keeps the
    /// broker's order.
    #[must_use]
    pub fn with_concurrency(mut self, concurrency: usize) -> Self {
        self.concurrency = concurrency.max(1);
        self
    }

    /// How often a handler may fail before its message is dead-lettered. The default is 8, which
    /// takes about 20 seconds.
    #[must_use]
    pub fn with_attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// The longest time for one attempt, from BEGIN to COMMIT. The default is 5 minutes.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Processes messages until `shutdown` completes or the source ends, then finishes those in
    /// progress.
    ///
    /// The handler runs in the transaction that records the message. If it fails, panics or takes
    /// too long, its work is rolled back and it runs again later. All handlers share the task that
    /// awaits this method, so they must not block.
    pub async fn run<S: Source, F: Future<Output = Result<(), BoxError>>>(
        &self,
        mut source: S,
        shutdown: impl Future<Output = ()>,
        handler: impl Fn(HandlerTransaction, Arc<Delivery>) -> F,
    ) {
        let stopping = CancellationToken::new();
        let deliveries = stream::unfold(&mut source, async |source| {
            Some((self.next(source).await?, source))
        });
        let handle = |(delivery, receipt)| self.handle(delivery, receipt, &stopping, &handler);
        let handling = deliveries
            .take_until(stopping.cancelled())
            .for_each_concurrent(self.concurrency, handle);
        let too_late = async {
            shutdown.await;
            stopping.cancel();
            sleep(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            () = handling => {}
            () = too_late => tracing::warn!("deliveries in progress are rolled back, because \
             the shutdown took too long"),
        }
        if timeout(BROKER_TIMEOUT, source.close()).await.is_err() {
            tracing::warn!("timed out while disconnecting from the broker");
        }
    }

    /// The next delivery, however long the broker is away.
    async fn next<S: Source>(&self, source: &mut S) -> Option<(Delivery, S::Receipt)> {
        let mut failures = 0;
        loop {
            match source.next(self.concurrency).await {
                Ok(next) => return next,
                Err(error) => {
                    failures += 1;
                    tracing::warn!(%error, failures, "could not receive messages from the broker");
                    sleep(backoff::after_failures(failures)).await;
                }
            }
        }
    }

    async fn handle<R: Receipt, F: Future<Output = Result<(), BoxError>>>(
        &self,
        delivery: Delivery,
        receipt: R,
        stopping: &CancellationToken,
        handler: &impl Fn(HandlerTransaction, Arc<Delivery>) -> F,
    ) {
        let delivery = Arc::new(delivery);
        let settling = async {
            let reason = match self.process(&delivery, stopping, handler).await {
                Settlement::DeadLetter(reason) => reason,
                settlement => return settlement,
            };
            tracing::error!(topic = delivery.topic, reason, "a message is dead-lettered");
            self.dead_letter(&receipt, &delivery, &reason, stopping)
                .await
        };
        let settlement = tokio::select! {
            settlement = settling => settlement,
            never = report_progress(&receipt) => never,
        };
        if let Settlement::Ack = settlement {
            let acknowledged = timeout(BROKER_TIMEOUT, receipt.ack()).await;
            if let Err(error) =
                acknowledged.unwrap_or_else(|_| Err("the broker does not answer".into()))
            {
                tracing::warn!(topic = delivery.topic, %error, "a processed message will be \
                 delivered again");
            }
        }
    }

    /// Attempts to process a delivery until it is known how to settle it.
    async fn process<F: Future<Output = Result<(), BoxError>>>(
        &self,
        delivery: &Arc<Delivery>,
        stopping: &CancellationToken,
        handler: &impl Fn(HandlerTransaction, Arc<Delivery>) -> F,
    ) -> Settlement {
        let Some(id) = self.id_source.find(delivery) else {
            return Settlement::DeadLetter("the message has no valid id".to_owned());
        };
        let message = Message::new(id, delivery.topic.clone());
        let (mut attempts, mut failures) = (0, 0);
        loop {
            let handler_ran = AtomicBool::new(false);
            let processing = self.inbox.process(&self.pool, &message, |transaction| {
                handler_ran.store(true, Ordering::Relaxed);
                handler(transaction, Arc::clone(delivery))
            });
            let result = timeout(self.timeout, AssertUnwindSafe(processing).catch_unwind()).await;
            let error = match result {
                Ok(Ok(Ok(_))) => return Settlement::Ack,
                Ok(Ok(Err(error))) => error,
                Ok(Err(panic)) => Error::from_handler(panic_message(&*panic).into()),
                Err(_) => Error::from_handler("it took too long".into()),
            };
            attempts += 1;
            if self.is_failure(&error, handler_ran.into_inner()).await {
                failures += 1;
            }
            if error.disposition() == Disposition::Reject || failures >= self.attempts {
                return Settlement::DeadLetter(error.to_string());
            }
            tracing::warn!(message_id = %id, topic = message.topic, %error, failures,
                "a message is tried again later");
            let pause = sleep(backoff::after_failures(attempts));
            if stopping.run_until_cancelled(pause).await.is_none() {
                return Settlement::Keep;
            }
        }
    }

    /// Whether an error counts against the message. Database outages and collisions with other
    /// transactions do not count.
    async fn is_failure(&self, error: &Error, handler_ran: bool) -> bool {
        let may_be = match error.kind() {
            ErrorKind::Database => true,
            // A connection may be lost because of the work itself, which must not be repeated for
            // ever.
            ErrorKind::Handler
            | ErrorKind::RolledBack
            | ErrorKind::Unavailable
            | ErrorKind::CommitUnknown => handler_ran,
            _ => false,
        };
        let answer =
            async { timeout(BROKER_TIMEOUT, sqlx::raw_sql("select").execute(&self.pool)).await };
        may_be && matches!(answer.await, Ok(Ok(_)))
    }

    async fn dead_letter(
        &self,
        receipt: &impl Receipt,
        delivery: &Delivery,
        reason: &str,
        stopping: &CancellationToken,
    ) -> Settlement {
        let mut failures = 0;
        loop {
            let stored = timeout(BROKER_TIMEOUT, receipt.dead_letter(delivery, reason)).await;
            let Err(error) = stored.unwrap_or_else(|_| Err("the broker does not answer".into()))
            else {
                return Settlement::Ack;
            };
            failures += 1;
            tracing::error!(topic = delivery.topic, %error, failures,
                "a message cannot be dead-lettered yet");
            let pause = sleep(backoff::after_failures(failures));
            if stopping.run_until_cancelled(pause).await.is_none() {
                return Settlement::Keep;
            }
        }
    }
}

/// Reports progress as often as the broker expects it. Never returns.
async fn report_progress<T>(receipt: &impl Receipt) -> T {
    match receipt.progress_interval() {
        Some(interval) => loop {
            sleep(interval).await;
            receipt.report_progress().await;
        },
        None => std::future::pending().await,
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    format!("it panicked: {}", text.unwrap_or_default())
}
