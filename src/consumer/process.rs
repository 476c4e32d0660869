//! Processes messages in a transaction, so the inbox row and the handler's work commit together.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use sqlx::PgPool;

use super::{
    BoxError, Claim, Error, ErrorKind, HandlerTransaction, Inbox, Message,
    backoff::Backoff,
    kind::Blame,
    metrics,
    transaction::{Lease, Shared},
};

/// How often a transaction is tried if it keeps hitting deadlocks or serialization failures.
const MAX_ATTEMPTS: u32 = 5;

const AFTER_CONFLICT: Backoff = Backoff {
    first: Duration::from_millis(10),
    longest: Duration::from_millis(50),
};

/// Whether a message was processed or skipped as a duplicate. Acknowledge it in both cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The handler's work is committed. The value is the handler's result.
    Processed(T),
    /// The message was processed before. The handler did not run.
    Duplicate,
}

impl Inbox {
    /// Processes a message exactly once: begins a transaction, records the message, runs the
    /// handler in the same transaction and commits. If the message was processed before, the
    /// handler does not run.
    ///
    /// After a deadlock or a serialization failure the whole transaction runs again, up to five
    /// times, each with a clone of the handler. If the handler fails or panics, or if the returned
    /// future is dropped, everything is rolled back.
    ///
    /// # Errors
    /// Fails if the message was not processed, or if the outcome is unknown. Do not acknowledge the
    /// message. [`Error::disposition`] says what to do instead.
    ///
    /// # Examples
    /// The handler can borrow variables, and the future can be spawned. A closure that uses `?`
    /// must name its error type, as `anyhow::Ok(())` or `Ok::<_, sqlx::Error>(())` do.
    /// ```no_run
    /// use inboxd::consumer::{Inbox, Message, MessageId};
    ///
    /// # fn example(pool: sqlx::PgPool, inbox: Inbox) {
    /// tokio::spawn(async move {
    ///     let item = String::from("book");
    ///     let message = Message::new(MessageId::new("order-1")?, "orders");
    ///     let outcome = inbox.process(&pool, &message, async |mut transaction| {
    ///         let query = sqlx::query("update stock set amount = amount - 1 where item = $1");
    ///         query.bind(&item).execute(&mut *transaction).await?;
    ///         anyhow::Ok(())
    ///     });
    ///     outcome.await?;
    ///     // Acknowledge the message now.
    ///     anyhow::Ok(())
    /// });
    /// # }
    /// ```
    pub async fn process<T, E, F>(
        &self,
        pool: &PgPool,
        message: &Message,
        handler: impl FnOnce(HandlerTransaction) -> F + Clone,
    ) -> Result<Outcome<T>, Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let messages = std::slice::from_ref(message);
        let result = self.with_retries(pool, messages, move |transaction, _| handler(transaction));
        let (_, outcome) = result
            .await
            .inspect_err(|error| metrics::failed(self, error.kind()))?;
        Ok(outcome)
    }

    /// Processes several messages in one transaction, and returns their results in the same order.
    /// The handler gets the indexes of the new messages, and does not run if there are none.
    ///
    /// If a message may have caused a failure, each half of the batch is retried separately. So
    /// only a poison message fails, and the others are committed. After a lost connection, a
    /// lock timeout or [`Failure::retry_after`](super::Failure::retry_after), the whole part fails.
    ///
    /// # Examples
    /// ```no_run
    /// # use inboxd::consumer::{Inbox, Message};
    /// # async fn example(pool: sqlx::PgPool, inbox: Inbox, messages: Vec<Message>) {
    /// let results = inbox.process_batch(&pool, &messages, async |mut transaction, new| {
    ///     let ids: Vec<_> = new.into_iter().map(|index| messages[index].id.uuid()).collect();
    ///     let query = sqlx::query("insert into orders (id) select unnest($1::uuid[])");
    ///     query.bind(ids).execute(&mut *transaction).await?;
    ///     anyhow::Ok(())
    /// });
    /// for (message, result) in messages.iter().zip(results.await) {
    ///     // Acknowledge the message if its result is `Ok`.
    /// }
    /// # }
    /// ```
    #[must_use = "only messages whose result is `Ok` may be acknowledged"]
    pub async fn process_batch<E, F>(
        &self,
        pool: &PgPool,
        messages: &[Message],
        handler: impl FnOnce(HandlerTransaction, Vec<usize>) -> F + Clone,
    ) -> Vec<Result<Outcome<()>, Error>>
    where
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        let mut results = Vec::with_capacity(messages.len());
        let mut parts = vec![messages];
        while let Some(part) = parts.pop() {
            let (handler, offset) = (handler.clone(), results.len());
            let handle = move |transaction, new: Vec<usize>| {
                handler(transaction, new.into_iter().map(|n| offset + n).collect())
            };
            match self.with_retries(pool, part, handle).await {
                Ok((claims, _)) => results.extend(claims.into_iter().map(|claim| match claim {
                    Claim::New => Ok(Outcome::Processed(())),
                    Claim::Duplicate => Ok(Outcome::Duplicate),
                })),
                Err(error) if part.len() > 1 && is_worth_splitting(error.kind) => {
                    parts.extend(split(part.len(), None).rev().map(|range| &part[range]));
                }
                Err(error) => {
                    for _ in part {
                        metrics::failed(self, error.kind());
                        results.push(Err(error.clone()));
                    }
                }
            }
        }
        results
    }

    /// Processes messages in one transaction. Retries it after a deadlock or serialization failure.
    async fn with_retries<T, E, F>(
        &self,
        pool: &PgPool,
        messages: &[Message],
        handler: impl FnOnce(HandlerTransaction, Vec<usize>) -> F + Clone,
    ) -> Result<(Vec<Claim>, Outcome<T>), Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let mut attempt = 1;
        loop {
            let (lease, handler) = (self.begin(pool).await?, handler.clone());
            let handle = |shared: Shared, new: Vec<usize>| async move {
                if new.is_empty() {
                    return Ok(Outcome::Duplicate);
                }
                let result = shared.handle(|transaction| handler(transaction, new)).await;
                result.map(Outcome::Processed)
            };
            let error = match self.transact(lease, messages, handle).await {
                Ok((_, claims, outcome)) => return Ok((claims, outcome)),
                Err(error) => error,
            };
            if error.kind() != ErrorKind::Conflict || attempt == MAX_ATTEMPTS {
                return Err(error);
            }
            tracing::debug!(inbox = &*self.label, attempt, %error, "the transaction runs again");
            metrics::retried(self, error.kind());
            tokio::time::sleep(AFTER_CONFLICT.after(attempt)).await;
            attempt += 1;
        }
    }

    /// The one transaction of this library: inserts the messages into the inbox, calls `handle`
    /// with the indexes of the new ones, and commits. The lease can then be used again.
    pub(super) async fn transact<T, F: Future<Output = Result<T, Error>>>(
        &self,
        mut lease: Lease,
        messages: &[Message],
        handle: impl FnOnce(Shared, Vec<usize>) -> F,
    ) -> Result<(Lease, Vec<Claim>, T), Error> {
        let start = Instant::now();
        let work = async {
            let claims = self
                .claim_batch(&mut *lease.share().lend()?, messages)
                .await?;
            let new = (0..claims.len()).filter(|index| claims[*index] == Claim::New);
            let new = new.collect();
            let value = handle(lease.share(), new).await?;
            lease.commit().await?;
            metrics::committed(self, &claims, start);
            Ok((claims, value))
        };
        match work.await {
            Ok((claims, value)) => Ok((lease, claims, value)),
            Err(error) => Err(lease.abort(error).await),
        }
    }
}

/// The parts in which a failed batch is tried again. The message whose handler has failed gets a
/// part of its own. If that message is not known, the batch is halved.
pub(super) fn split(
    len: usize,
    culprit: Option<usize>,
) -> impl DoubleEndedIterator<Item = Range<usize>> {
    let (start, end) = culprit.map_or((len / 2, len / 2), |index| (index, index + 1));
    [0..start, start..end, end..len]
        .into_iter()
        .filter(|part| !part.is_empty())
}

/// Whether the error may be caused by only some messages, so that a smaller batch could succeed.
fn is_worth_splitting(kind: ErrorKind) -> bool {
    matches!(kind.blame(), Blame::Message | Blame::Unclear) || kind == ErrorKind::Conflict
}
