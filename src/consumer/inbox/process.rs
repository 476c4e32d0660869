//! Processes messages in the library's own transaction: claims them, calls the handler, commits.

use std::{
    slice,
    time::{Duration, Instant},
};

use sqlx::PgPool;

use super::Inbox;
use crate::consumer::{
    backoff::Backoff,
    batch,
    causes::BoxError,
    error::Error,
    kind::ErrorKind,
    lock,
    message::Message,
    outcome::{Claim, Outcome},
    time_limit::{self, TimeLimit},
    transaction::{HandlerTransaction, Lease, SharedConnection},
};

/// How often a transaction is tried if it keeps hitting deadlocks or serialization failures.
const MAX_ATTEMPTS: u32 = 5;

/// The pause before a transaction runs again after a deadlock or a serialization failure.
const CONFLICT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    longest: Duration::from_millis(50),
};

impl Inbox {
    /// Processes a message exactly once.
    ///
    /// This method begins a transaction, records the message in the inbox, runs the handler in the
    /// same transaction, and commits. It then returns [`Outcome::Processed`] with the handler's
    /// value. If the message has already been processed, the handler does not run, and the result
    /// is [`Outcome::Duplicate`]. Acknowledge the message in both cases.
    ///
    /// After a deadlock or a serialisation failure, the whole transaction is retried, for up to
    /// five attempts in total. Each attempt calls a clone of the handler. If the handler fails or
    /// panics, or if the returned future is dropped, the transaction is rolled back. A panic is not
    /// caught, and unwinds into the caller.
    ///
    /// Each attempt has [a time limit](Inbox::with_timeout), which is one minute by default.
    ///
    /// # Errors
    /// Returns an error if the message was not processed, or if the outcome of the commit is
    /// unknown. Do not acknowledge the message, and on Kafka do not go on to the next record, whose
    /// commit would skip this one. [`Error::disposition`] tells you what to do instead.
    ///
    /// # Examples
    /// The handler can borrow variables, and the returned future can be spawned. If the closure
    /// uses `?`, it must state its error type, for example by ending with `anyhow::Ok(())` or
    /// `Ok::<_, sqlx::Error>(())`.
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
        let messages = slice::from_ref(message);
        let handle = move |transaction, _new| handler(transaction);
        match self.process_with_retries(pool, messages, handle).await {
            Ok((_, outcome)) => Ok(outcome),
            Err(error) => {
                self.metrics.record_failure(error.kind);
                Err(error)
            }
        }
    }

    /// Processes several messages in one transaction. Returns one result for each message, in the
    /// same order as `messages`.
    ///
    /// The handler receives the transaction and a list of the new messages, as indexes into
    /// `messages`. If all messages are duplicates, the handler does not run.
    ///
    /// If there are more than [`Inbox::MAX_BATCH`] messages, they are divided into parts of at most
    /// that size. Each part has its own transaction and its own call of the handler.
    ///
    /// # Errors
    /// The result for a message is an error if that message was not processed, or if the outcome of
    /// the commit is unknown. Acknowledge only the messages whose result is `Ok`. On Kafka, a
    /// commit also covers all earlier records, so first retry or dead-letter the failed ones.
    ///
    /// If one of the messages may have caused a failure, the batch is split in half, and each half
    /// is retried separately. This is repeated until only the message at fault fails, and the
    /// others are committed. Each split is [counted](crate::consumer::describe_metrics), and a
    /// warning with its error is logged at most once a minute for each kind of error.
    ///
    /// A batch is not split after a lost connection, a lock timeout or
    /// [`Failure::retry_after`](crate::consumer::Failure::retry_after). In those cases, all
    /// messages of that transaction fail.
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
    ///     // Acknowledge the message if its result is `Ok`. On Kafka, stop at the first error.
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
        // A stack whose top is the first part without results.
        let mut parts: Vec<&[Message]> = messages.chunks(Self::MAX_BATCH).rev().collect();
        while let Some(part) = parts.pop() {
            let offset = results.len();
            let handler = handler.clone();
            let handle = move |transaction, new: Vec<usize>| {
                let indexes = new.into_iter().map(|index| offset + index).collect();
                handler(transaction, indexes)
            };

            // One handler call covers the whole part, so no message can be singled out.
            let evidence = batch::Evidence::default();
            match self.process_with_retries(pool, part, handle).await {
                Ok((claims, _)) => {
                    for claim in claims {
                        results.push(Ok(claim.into_outcome()));
                    }
                }
                Err(error) if part.len() > 1 && batch::is_worth_splitting(&error, evidence) => {
                    self.report_split(part.len(), &error);
                    // Push in reverse, so that the results stay in the order of the messages.
                    for range in batch::split(part.len(), evidence.culprit).into_iter().rev() {
                        parts.push(&part[range]);
                    }
                }
                Err(error) => {
                    for _ in part {
                        self.metrics.record_failure(error.kind);
                        results.push(Err(error.clone()));
                    }
                }
            }
        }
        results
    }

    /// Inserts the messages into the inbox, calls `handle` with the indexes of the new ones, and
    /// commits. Returns the claims and the value of `handle`. After an error it rolls back, and the
    /// lease must not be used again.
    ///
    /// Every message that the library processes goes through this function.
    pub(in crate::consumer) async fn transact<T, F>(
        &self,
        lease: &mut Lease,
        messages: &[Message],
        handle: impl FnOnce(SharedConnection, Vec<usize>) -> F,
    ) -> Result<(Vec<Claim>, T), Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let start = Instant::now();
        let work = async {
            let mut transaction = lease.transaction()?;
            let claims = self.claim_unless_found(&mut transaction, messages).await?;
            // Give the connection back, or it could not be lent to the handler.
            drop(transaction);

            let new = indexes_of_new(&claims);
            if !new.is_empty() {
                lease.prepare_for_handlers().await?;
            }
            let value = handle(lease.share(), new).await?;
            lease.commit().await?;
            Ok((claims, value))
        };

        match work.await {
            Ok((claims, value)) => {
                self.metrics.record_commit(&claims, start.elapsed());
                Ok((claims, value))
            }
            Err(error) => Err(lease.abort(error).await),
        }
    }

    /// Counts a failed batch that is retried in parts, and logs its error, which nothing else
    /// shows if the parts succeed.
    pub(in crate::consumer) fn report_split(&self, messages: usize, error: &Error) {
        self.metrics.record_split(error.kind);
        let due = lock(&self.split_warnings)
            .entry(error.kind)
            .or_default()
            .record(Instant::now());
        if let Some(splits_since_last_warning) = due {
            tracing::warn!(
                inbox = %self.target.name,
                messages,
                splits_since_last_warning,
                %error,
                "a batch failed and will be retried in smaller parts, which lowers throughput"
            );
        }
    }

    /// Processes messages in one transaction. Retries it after a deadlock or serialization failure.
    async fn process_with_retries<T, E, F>(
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
            let error = match self.process_once(pool, messages, handler.clone()).await {
                Err(error) if error.kind == ErrorKind::Conflict && attempt < MAX_ATTEMPTS => error,
                result => return result,
            };

            let inbox = self.target.name.to_string();
            tracing::debug!(inbox, attempt, %error, "retrying the transaction after a conflict");
            self.metrics.record_retry(error.kind);
            tokio::time::sleep(CONFLICT_BACKOFF.pause_after(attempt)).await;
            attempt += 1;
        }
    }

    /// Makes one attempt to process messages, in a transaction with a time limit.
    async fn process_once<T, E, F>(
        &self,
        pool: &PgPool,
        messages: &[Message],
        handler: impl FnOnce(HandlerTransaction, Vec<usize>) -> F,
    ) -> Result<(Vec<Claim>, Outcome<T>), Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let mut lease = self.begin(pool).await?;
        let limit = TimeLimit::start(self.timeout);
        let handle = |connection: SharedConnection, new: Vec<usize>| async move {
            if new.is_empty() {
                return Ok(Outcome::Duplicate);
            }
            limit.check_after_claim()?;
            let value = connection
                .run_handler(limit, |transaction| handler(transaction, new))
                .await?;
            Ok(Outcome::Processed(value))
        };

        let work = self.transact(&mut lease, messages, handle);
        let longest = time_limit::for_silent_database(self.timeout);
        let result = time_limit::await_database(longest, work).await;
        result.map_err(|error| lease.correct_for_open_commit(error))
    }
}

fn indexes_of_new(claims: &[Claim]) -> Vec<usize> {
    (0..claims.len())
        .filter(|index| claims[*index] == Claim::New)
        .collect()
}
