//! [`Inbox`] "claims" a message by inserting it into the inbox table, and processes it in the same
//! transaction.
//!
//! Only the insert can find that a message is new. It is never retried outside its transaction,
//! because a retry could find the first attempt's row and wrongly report a duplicate.

#[cfg(feature = "broker")]
mod for_broker;
mod id_time;
mod replay;
mod table;

use std::{
    collections::HashMap,
    iter::zip,
    slice,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use chrono::TimeDelta;
use sqlx::{Connection, Executor, PgConnection, PgPool};

#[cfg(feature = "broker")]
pub(super) use self::for_broker::{NameColumn, ServerLimits};
use self::{
    replay::ReplayLookup,
    table::{Indexes, Table, Target},
};
use super::{
    backoff::Backoff,
    batch::{self, SplitWarnings},
    causes::BoxError,
    error::Error,
    kind::ErrorKind,
    lock,
    message::Message,
    metrics::Metrics,
    outcome::{Claim, Outcome},
    time_limit::{self, TimeLimit},
    transaction::{HandlerTransaction, Lease, SharedConnection},
};
use crate::{
    clock,
    name::{InvalidTable, QualifiedName},
};

/// How often a transaction is tried if it keeps hitting deadlocks or serialization failures.
const MAX_ATTEMPTS: u32 = 5;

const DEFAULT_ID_COLUMN: &str = "message_id";
const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a transaction runs again after a deadlock or a serialization failure.
const CONFLICT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    longest: Duration::from_millis(50),
};

/// A transaction isolation level that is stricter than PostgreSQL's default, READ COMMITTED. Pass
/// it to [`Inbox::with_isolation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Isolation {
    /// The isolation level REPEATABLE READ.
    RepeatableRead,
    /// The isolation level SERIALIZABLE.
    Serializable,
}

/// An inbox table, in which messages are recorded so that their duplicates can be detected.
///
/// An `Inbox` holds only the table's name and your settings. It holds no database connection, and
/// is cheap to clone.
///
/// Any table with a unique key can be an inbox. The library reads the table's keys and column types
/// from the database when the inbox is first used, and again if an insert is skipped after its
/// unique indexes have changed. A new message that conflicts on another index fails. If the library
/// could not tell such a message from a duplicate, every claim fails with [`ErrorKind::Blocked`].
///
/// # Examples
/// For a table that was created by `inboxd init`, you need only the table's name. For any other
/// table, also specify the column that stores the id, and set the values of the other columns on
/// each [`Message`].
/// ```
/// use inboxd::consumer::{Inbox, Message, MessageId};
///
/// let inbox = Inbox::new("inbox")?;
/// let message = Message::new(MessageId::new("evt_4711")?, "orders");
///
/// // create table events (
/// //     consumer text, event_id text, body jsonb not null, primary key (consumer, event_id))
/// let inbox = Inbox::new("events")?.with_id_column("event_id");
/// let message = message.with("consumer", "billing").with("body", r#"{"cents": 990}"#);
/// # Ok::<(), inboxd::consumer::BoxError>(())
/// ```
#[derive(Debug, Clone)]
pub struct Inbox {
    target: Target,
    metrics: Metrics,
    lock_timeout: Duration,
    pub(super) timeout: Duration,
    isolation: Option<Isolation>,
    retention: Option<TimeDelta>,
    /// The columns and keys of the table, once they have been read. Clones share them.
    cached_table: Arc<Mutex<Option<Arc<Table>>>>,
    /// Warnings are limited for each kind of error, so that a frequent kind does not hide others.
    split_warnings: Arc<Mutex<HashMap<ErrorKind, SplitWarnings>>>,
    replay_lookup: Option<Arc<ReplayLookup>>,
}

impl Inbox {
    /// The maximum number of messages in one batch. There is a limit because each message takes an
    /// entry in PostgreSQL's shared lock table until its transaction ends.
    ///
    /// [`Inbox::claim_batch`] returns an error if it is given more messages.
    /// [`Inbox::process_batch`] accepts any number of messages, and divides them among several
    /// transactions.
    pub const MAX_BATCH: usize = 1_000;

    /// Creates an `Inbox` for the table with the given name. This function does not access the
    /// database.
    ///
    /// Write the name as in SQL, for example `inbox` or `sales."Order Inbox"`. If you leave out the
    /// schema, it is `public`.
    ///
    /// # Errors
    /// Returns an error in any of these cases:
    ///
    /// - `table` does not have the form `table` or `schema.table`.
    /// - The table name is longer than 47 bytes, or the schema name is longer than 63 bytes.
    /// - The schema is `inboxd` or `information_schema`, or its name begins with `pg_`.
    pub fn new(table: &str) -> Result<Self, InvalidTable> {
        let name = QualifiedName::parse_inbox(table)?;
        Ok(Self {
            metrics: Metrics::new(&name.to_string()),
            target: Target {
                name,
                id_column: DEFAULT_ID_COLUMN.to_owned(),
                uses_prepared_statements: true,
            },
            lock_timeout: DEFAULT_LOCK_TIMEOUT,
            timeout: time_limit::DEFAULT_LIMIT,
            isolation: None,
            retention: None,
            cached_table: Arc::default(),
            split_warnings: Arc::default(),
            replay_lookup: None,
        })
    }

    /// Sets the name of the column that stores the message id. Write the name without SQL quotes.
    /// The default is `message_id`.
    #[must_use]
    pub fn with_id_column(mut self, column: impl Into<String>) -> Self {
        self.target.id_column = column.into();
        self
    }

    /// Sets how long to wait for a lock, for example while another transaction is processing the
    /// same message. The default is 5 seconds. A longer wait fails with [`ErrorKind::Locked`].
    ///
    /// The library sets this value as the `lock_timeout` of each transaction that it begins for
    /// this inbox, as in [`Inbox::process`]. The limit therefore also applies to the handler's
    /// statements. It does not apply to [`Inbox::claim`], which runs in your own transaction.
    /// It is at most half of the transaction's [time limit](Inbox::with_timeout).
    #[must_use]
    pub fn with_lock_timeout(mut self, timeout: Duration) -> Self {
        self.lock_timeout = timeout;
        self
    }

    /// Sets the time limit of each transaction that the library begins for this inbox. The default
    /// is one minute, so **raise it if a handler can take longer**. The wait for a connection does
    /// not count, and neither does an earlier attempt.
    ///
    /// A handler that is still running at the limit is cancelled, and counts as failed. If the
    /// database has not answered 10 seconds later, the error is [`ErrorKind::Unavailable`], or
    /// [`ErrorKind::CommitUnknown`] if [`Inbox::process`] had already sent the commit.
    ///
    /// The server enforces the limit too, which releases the locks of a connection that has gone
    /// silent. Each transaction sets `statement_timeout` to the limit plus 1 second, and
    /// `idle_in_transaction_session_timeout` to the limit plus 15 seconds. If either setting
    /// already has a lower value other than 0, it is left unchanged.
    ///
    /// The limit does not apply to [`Inbox::claim`], which runs in your own transaction.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the isolation level of the transactions in which handlers run. By default, they use the
    /// database's default isolation level.
    #[must_use]
    pub fn with_isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = Some(isolation);
        self
    }

    /// Stops the library from using named prepared statements for this inbox.
    ///
    /// Such statements fail with some connection poolers in transaction mode, such as pgbouncer
    /// before version 1.21. With such a pooler, also call `persistent(false)` on the queries in
    /// your handlers.
    #[must_use]
    pub fn without_prepared_statements(mut self) -> Self {
        self.target.uses_prepared_statements = false;
        self
    }

    /// Makes a replay cheap, by looking the messages of a batch up and inserting only the rest.
    /// Without this setting, each duplicate from an earlier day moves its stored row to today's
    /// partition, which is slow and leaves a dead row.
    ///
    /// The lookup begins once at least a quarter of a batch, and at least ten of its messages, were
    /// duplicates. It ends after 20 batches in a row with less than a quarter. It applies to
    /// [`Inbox::process_batch`] and to the batches of a `broker::Consumer`, but never to
    /// [`Inbox::claim_batch`] or to a single message.
    ///
    /// A duplicate that the lookup skips is not counted by the inboxd service. **Its retention
    /// period does not start again,** so a message that is resent for longer than that period is
    /// processed again, as it would be with a `DELETE` job.
    ///
    /// The lookup needs an inbox in the default mode, READ COMMITTED, and the `select` privilege on
    /// the message key and on `inbox_day`. The table must have no second unique key, such as a
    /// serial primary key. Otherwise, the insert decides as usual, and a warning gives the reason
    /// once. If the lookup fails, so does that attempt. The lookup then stays off for a minute,
    /// unless the cause was a malformed message key.
    #[must_use]
    pub fn with_replay_lookup(mut self) -> Self {
        self.replay_lookup = Some(Arc::default());
        self
    }

    /// Declares that the inbox is partitioned by the UUIDv7 ids in `message_id`, and that its
    /// retention period is `retention_days` days.
    ///
    /// This setting changes only the error for a message for which the inbox has no partition. If
    /// the time in its id is older than the retention period, that error is [`ErrorKind::Rejected`]
    /// instead of [`ErrorKind::NoPartition`].
    ///
    /// An id that no partition could ever take, such as a UUIDv4, is rejected even without this
    /// setting. Its first 48 bits are read as a time. The id is rejected if that is over a day
    /// ahead, or if it is over a year old and the id is not a UUIDv7.
    #[must_use]
    pub fn partitioned_by_message_id(mut self, retention_days: u32) -> Self {
        self.retention = Some(TimeDelta::days(retention_days.into()));
        self
    }

    /// Processes a message exactly once.
    ///
    /// This method begins a transaction, records the message in the inbox, runs the handler in the
    /// same transaction, and commits. It then returns [`Outcome::Processed`] with the handler's
    /// value. If the message has already been processed, the handler does not run, and the result
    /// is [`Outcome::Duplicate`]. Acknowledge the message in both cases.
    ///
    /// After a deadlock or a serialisation failure, the whole transaction is retried, for up to
    /// five attempts in total. Each attempt calls a clone of the handler. If the handler fails or
    /// panics, or if the returned future is dropped, the transaction is rolled back.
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
    /// others are committed. Each split is [counted](super::describe_metrics), and a warning with
    /// its error is logged at most once a minute for each kind of error.
    ///
    /// A batch is not split after a lost connection, a lock timeout or
    /// [`Failure::retry_after`](super::Failure::retry_after). In those cases, all messages of that
    /// transaction fail.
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

    /// Records a message in the inbox within an open transaction, and returns whether the message
    /// is new or a duplicate.
    ///
    /// The transaction can be one that your code has begun, which you should end with
    /// [`commit`](super::commit()). It can also be one that a framework has begun on this
    /// connection.
    ///
    /// **The library cannot protect a transaction that you own.** If your code commits or rolls
    /// back between the claim and the end of the work, the message can be lost or processed twice.
    /// In sqlx 0.9.1, a nested `begin` that fails or is cancelled also rolls the transaction back,
    /// and a savepoint's `commit` that is cancelled can undo earlier work. Give the transaction up
    /// in those cases, or use [`Inbox::process`].
    ///
    /// Set `lock_timeout` in the transaction. Otherwise, this call waits indefinitely while another
    /// transaction is processing the same message.
    ///
    /// # Errors
    /// Returns an error if the message could not be recorded. You must then roll back the
    /// transaction.
    ///
    /// Returns [`ErrorKind::Misconfigured`] if the connection has no open transaction, because the
    /// message would then be recorded independently of its work.
    ///
    /// # Examples
    /// ```no_run
    /// use inboxd::consumer::{Claim, Inbox, Message, commit};
    ///
    /// # async fn run(pool: sqlx::PgPool, inbox: Inbox, message: Message) -> anyhow::Result<()> {
    /// let mut transaction = pool.begin().await?;
    /// if inbox.claim(&mut transaction, &message).await? == Claim::New {
    ///     sqlx::query("update stock set amount = amount - 1").execute(&mut *transaction).await?;
    /// }
    /// // Commit a duplicate too, so that the inbox remembers it for another retention period.
    /// commit(transaction).await?;
    /// // Acknowledge the message now.
    /// # Ok(())
    /// # }
    /// ```
    pub async fn claim(
        &self,
        transaction: &mut PgConnection,
        message: &Message,
    ) -> Result<Claim, Error> {
        let messages = slice::from_ref(message);
        let claims = self.claim_batch(transaction, messages).await?;
        Ok(claims[0])
    }

    /// Records several messages in the inbox within an open transaction, as [`Inbox::claim`] does
    /// for one message. Returns one [`Claim`] for each message, in the same order as `messages`.
    ///
    /// The messages are normally inserted with a single statement. One statement per message is
    /// used instead in these cases:
    ///
    /// - The role lacks the `select` privilege on a column of the message key.
    /// - Row-level security applies to the inbox.
    /// - A column of the message key has a type other than a UUID, text, an integer or an enum.
    /// - The message has the key of an earlier one in the batch, but differs from it.
    ///
    /// # Errors
    /// Returns an error if the batch could not be recorded. You must then roll back the
    /// transaction. After an error of the kind [`ErrorKind::Database`], claim the messages one at a
    /// time to find the message that caused it.
    ///
    /// If there are more than [`Inbox::MAX_BATCH`] messages, the error is
    /// [`ErrorKind::Misconfigured`], and no message is recorded. Divide the messages among several
    /// transactions, or use [`Inbox::process_batch`].
    pub async fn claim_batch(
        &self,
        transaction: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        if messages.len() > Self::MAX_BATCH {
            return Err(Error::misconfigured(format!(
                "the batch has {} messages, but the limit (Inbox::MAX_BATCH) is {}; divide the \
                 messages among several transactions, or use Inbox::process_batch",
                messages.len(),
                Self::MAX_BATCH
            )));
        }
        require_transaction(transaction).await?;

        let cached = lock(&self.cached_table).clone();
        let table = match cached {
            Some(table) => table,
            None => self.read_table(transaction).await?,
        };

        let error = match self.insert(&table, transaction, messages).await {
            Ok(claims) => return Ok(claims),
            Err(error) => error.explain_missing_inbox(),
        };
        // Discard the cached columns and keys, because a migration may have changed the table.
        if let ErrorKind::Blocked
        | ErrorKind::Database
        | ErrorKind::Misconfigured
        | ErrorKind::NoPartition
        | ErrorKind::Rejected = error.kind
        {
            *lock(&self.cached_table) = None;
        }
        Err(self.refine_claim_error(error, &table, messages))
    }

    /// Inserts the messages, and makes sure that those which the insert has skipped are duplicates.
    async fn insert(
        &self,
        table: &Arc<Table>,
        transaction: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        let claims = table.insert(&self.target, transaction, messages).await?;
        let skipped: Vec<&Message> = zip(messages, &claims)
            .filter_map(|(message, claim)| (*claim == Claim::Duplicate).then_some(message))
            .collect();
        if skipped.is_empty() {
            return Ok(claims);
        }

        // The insert's locks now keep the index on which it has conflicted from being dropped.
        let indexes = Indexes::read(&self.target, transaction).await?;
        let table = if table.has_same(&indexes) {
            Arc::clone(table)
        } else {
            self.read_table(transaction).await?
        };
        table
            .confirm_duplicates(&self.target, transaction, &skipped, &indexes)
            .await?;
        Ok(claims)
    }

    /// The statements that start a transaction which is not part of a series. A lock wait ends well
    /// before the time limit, or it would look like the fault of a slow message.
    pub(super) fn single_transaction_sql(&self) -> String {
        self.isolation_and_lock_sql(self.timeout / 2) + &time_limit::server_limits_sql(self.timeout)
    }

    fn isolation_and_lock_sql(&self, longest_lock_wait: Duration) -> String {
        let isolation = match self.isolation {
            None => "",
            Some(Isolation::RepeatableRead) => "set transaction isolation level repeatable read;",
            Some(Isolation::Serializable) => "set transaction isolation level serializable;",
        };
        let lock_timeout = self.lock_timeout.min(longest_lock_wait);
        isolation.to_owned() + &time_limit::setting_sql("lock_timeout", lock_timeout)
    }

    /// Inserts the messages into the inbox, calls `handle` with the indexes of the new ones, and
    /// commits. Returns the claims and the value of `handle`. After an error it rolls back, and the
    /// lease must not be used again.
    ///
    /// Every message that the library processes goes through this function.
    pub(super) async fn transact<T, F>(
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

    /// Claims the messages, except those that the replay lookup finds.
    async fn claim_unless_found(
        &self,
        transaction: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        let Some(lookup) = self.replay_lookup.as_ref().filter(|_| messages.len() > 1) else {
            return self.claim_batch(transaction, messages).await;
        };
        let found = lookup.find(&self.target, transaction, messages).await;
        let found = found.map_err(|error| spare_batch(error, messages))?;

        if found.iter().all(Option::is_none) {
            let claims = self.claim_batch(transaction, messages).await?;
            lookup.record(messages, &found, &claims);
            return Ok(claims);
        }

        let (indexes, rest): (Vec<usize>, Vec<Message>) = (0..messages.len())
            .filter(|index| found[*index].is_none())
            .map(|index| (index, messages[index].clone()))
            .unzip();
        let inserted = self.claim_batch(transaction, &rest).await;
        let inserted = inserted.map_err(|error| spare_batch(error, messages))?;

        let mut claims = vec![Claim::Duplicate; messages.len()];
        for (index, claim) in indexes.into_iter().zip(inserted) {
            claims[index] = claim;
        }
        lookup.record(messages, &found, &claims);
        Ok(claims)
    }

    /// Counts a failed batch that is retried in parts, and logs its error, which nothing else
    /// shows if the parts succeed.
    pub(super) fn report_split(&self, messages: usize, error: &Error) {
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

    /// Reads the table's columns and keys from the database, and caches them.
    async fn read_table(&self, connection: &mut PgConnection) -> Result<Arc<Table>, Error> {
        let result = Table::read(&self.target, connection).await;
        let table = Arc::new(result.map_err(Error::explain_missing_inbox)?);
        *lock(&self.cached_table) = Some(Arc::clone(&table));
        Ok(table)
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
        let mut lease = Lease::begin(pool, &self.single_transaction_sql()).await?;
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

    /// Corrects the kind of a failed insert, using the messages' ids and the size of the batch.
    fn refine_claim_error(&self, mut error: Error, table: &Table, messages: &[Message]) -> Error {
        // The partition may also be missing in another table, to which a trigger writes.
        let is_id_out_of_range = table.is_partitioned_by_id(&self.target)
            && error.table() == Some(self.target.name.name.as_str());
        if error.kind == ErrorKind::NoPartition && (is_id_out_of_range || self.retention.is_some())
        {
            let now = clock::now();
            let check = |message: &Message| id_time::check(&message.id, self.retention, now);
            if let Err(reason) = messages.iter().try_for_each(check) {
                error = Error::new(ErrorKind::Rejected, reason);
            }
        }
        spare_batch(error, messages)
    }
}

/// Keeps a whole batch from being rejected for one bad message, because the others may be valid.
fn spare_batch(mut error: Error, messages: &[Message]) -> Error {
    if error.kind == ErrorKind::Rejected && messages.len() > 1 {
        error.kind = ErrorKind::Database;
    }
    error
}

/// Fails outside a transaction, where a message would be recorded without its work.
async fn require_transaction(connection: &mut PgConnection) -> Result<(), Error> {
    if connection.is_in_transaction() {
        return Ok(());
    }

    // sqlx does not know of a plain BEGIN, so let the server check for a transaction.
    let Err(error) = connection.execute("savepoint inboxd; release inboxd").await else {
        return Ok(());
    };
    let error = Error::from_own_statement(error);
    if error.kind == ErrorKind::RolledBack {
        return Err(Error::misconfigured(
            "Inbox::claim and Inbox::claim_batch need an open transaction; begin one, and do the \
             message's work in that same transaction",
        ));
    }
    Err(error)
}

fn indexes_of_new(claims: &[Claim]) -> Vec<usize> {
    (0..claims.len())
        .filter(|index| claims[*index] == Claim::New)
        .collect()
}
