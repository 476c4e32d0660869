//! [`Inbox`] "claims" a message by inserting it into the inbox table, and processes it in the same
//! transaction.
//!
//! Only the insert decides whether a message is new. It is never retried outside its transaction,
//! because a retry could find the first attempt's row and wrongly report a duplicate.

use std::{
    slice,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use chrono::TimeDelta;
use sqlx::{Connection, Executor, PgConnection, PgPool};

use super::{
    backoff::Backoff,
    batch,
    error::{BoxError, Error},
    failure::Failure,
    kind::ErrorKind,
    lock,
    message::Message,
    metrics::Metrics,
    outcome::{Claim, Outcome},
    table::{Table, Target},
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

/// An isolation level that is stricter than PostgreSQL's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Isolation {
    /// `repeatable read`
    RepeatableRead,
    /// `serializable`
    Serializable,
}

/// The name and settings of an inbox table. It holds no connection and is cheap to clone.
///
/// Any table with a unique key can be an inbox. Its key and the types of its columns are read from
/// the database at the first use.
///
/// # Examples
/// For a table created by `inboxd init`, the name is enough. For another table, name the id column,
/// and set the other columns on each [`Message`].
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
    pub(super) target: Target,
    pub(super) metrics: Metrics,
    pub(super) lock_timeout: Duration,
    isolation: Option<Isolation>,
    retention: Option<TimeDelta>,
    /// The columns and keys of the table, once they have been read. Clones share them.
    cached_table: Arc<Mutex<Option<Arc<Table>>>>,
}

/// The result of a transaction that was committed.
pub(super) struct Committed<T> {
    /// The connection, which can be used for the next transaction.
    pub(super) lease: Lease,
    pub(super) claims: Vec<Claim>,
    pub(super) value: T,
}

impl Inbox {
    /// The maximum number of messages in a batch. Each takes an entry in PostgreSQL's shared lock
    /// table until its transaction ends.
    ///
    /// [`Inbox::claim_batch`] refuses more messages. [`Inbox::process_batch`] accepts more, and
    /// divides them among several transactions.
    pub const MAX_BATCH: usize = 1_000;

    /// An inbox table, written as in SQL: `inbox`, or `sales."Order Inbox"`. The schema is `public`
    /// if it is left out.
    ///
    /// # Errors
    /// Fails if `table` is not a valid name for an inbox table.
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
            isolation: None,
            retention: None,
            cached_table: Arc::default(),
        })
    }

    /// The column that stores a message's id, without quotes. The default is `message_id`.
    #[must_use]
    pub fn with_id_column(mut self, column: impl Into<String>) -> Self {
        self.target.id_column = column.into();
        self
    }

    /// Bounds the wait for a message that another transaction is processing. The default is 5
    /// seconds.
    ///
    /// [`Inbox::process`] sets it as the transaction's `lock_timeout`, so it also applies to the
    /// handler's statements.
    #[must_use]
    pub fn with_lock_timeout(mut self, timeout: Duration) -> Self {
        self.lock_timeout = timeout;
        self
    }

    /// Sets the isolation level of the handlers' transactions. The default is the database's.
    #[must_use]
    pub fn with_isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = Some(isolation);
        self
    }

    /// Avoids named prepared statements, which break with a pooler in transaction mode, such as
    /// pgbouncer before 1.21. Use `persistent(false)` for your handlers' queries as well.
    #[must_use]
    pub fn without_prepared_statements(mut self) -> Self {
        self.target.uses_prepared_statements = false;
        self
    }

    /// Declares that the inbox is partitioned by `message_id` and keeps this many days. If a
    /// message has no partition because its id is too old, too far ahead or not a UUIDv7, the error
    /// is then [`ErrorKind::Rejected`] instead of [`ErrorKind::NoPartition`].
    #[must_use]
    pub fn partitioned_by_message_id(mut self, retention_days: u32) -> Self {
        self.retention = Some(TimeDelta::days(retention_days.into()));
        self
    }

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
        let messages = slice::from_ref(message);
        let handle = move |transaction, _new| handler(transaction);
        match self.process_with_retries(pool, messages, handle).await {
            Ok(committed) => Ok(committed.value),
            Err(error) => {
                self.metrics.record_failure(error.kind);
                Err(error)
            }
        }
    }

    /// Processes several messages in one transaction, and returns their results in the same order.
    /// The handler gets the indexes of the new messages, and does not run if there are none.
    ///
    /// More than [`Inbox::MAX_BATCH`] messages are divided into parts of at most that size. Each
    /// part has its own transaction and its own call of the handler.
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
                Ok(committed) => {
                    for claim in committed.claims {
                        results.push(Ok(claim.into_outcome()));
                    }
                }
                Err(error) if part.len() > 1 && batch::is_worth_splitting(&error, evidence) => {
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

    /// Records a message in an open transaction: your own, which you end with
    /// [`commit`](super::commit()), or one that a framework has begun on this connection.
    ///
    /// Set `lock_timeout` in the transaction. Otherwise this call waits without limit while another
    /// transaction is processing the same message.
    ///
    /// # Errors
    /// Fails if the message could not be recorded. You must then roll back the transaction. Also
    /// fails outside a transaction, where the message would be recorded without its work.
    ///
    /// # Examples
    /// ```no_run
    /// use inboxd::consumer::{Claim, Inbox, Message, commit};
    ///
    /// # async fn run(pool: sqlx::PgPool, inbox: Inbox, message: Message) -> anyhow::Result<()> {
    /// let mut transaction = pool.begin().await?;
    /// if inbox.claim(&mut transaction, &message).await? == Claim::New {
    ///     sqlx::query("update stock set amount = amount - 1").execute(&mut *transaction).await?;
    ///     commit(transaction).await?;
    /// }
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

    /// Records several messages with one statement, and returns their claims in the same order.
    ///
    /// It falls back to one statement per message if the role lacks `select`, if row security
    /// applies, or if a key column is not a UUID, text, integer or enum.
    ///
    /// # Errors
    /// Fails if the batch could not be recorded. You must then roll back the transaction. After
    /// [`ErrorKind::Database`], claim the messages one at a time to find the one at fault.
    ///
    /// More than [`Inbox::MAX_BATCH`] messages fail with [`ErrorKind::Misconfigured`], and none is
    /// recorded. Divide them among several transactions, or use [`Inbox::process_batch`].
    pub async fn claim_batch(
        &self,
        transaction: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        if messages.len() > Self::MAX_BATCH {
            return Err(Error::misconfigured(format!(
                "the batch has {} messages, but Inbox::MAX_BATCH is {}; divide it among several \
                 transactions, or use Inbox::process_batch",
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

        let error = match table.insert(&self.target, transaction, messages).await {
            Ok(claims) => return Ok(claims),
            Err(error) => error.explain_missing_inbox(),
        };
        // Discard the cached columns and keys, because a migration may have changed the table.
        if let ErrorKind::Blocked | ErrorKind::Misconfigured | ErrorKind::Rejected = error.kind {
            *lock(&self.cached_table) = None;
        }
        Err(self.refine_claim_error(error, messages))
    }

    /// Takes a connection from the pool, and begins a transaction with this inbox's settings.
    pub(super) async fn begin(&self, pool: &PgPool) -> Result<Lease, Error> {
        Lease::begin(pool, self.transaction_settings_sql()).await
    }

    fn transaction_settings_sql(&self) -> String {
        let isolation = match self.isolation {
            None => "",
            Some(Isolation::RepeatableRead) => "set transaction isolation level repeatable read;",
            Some(Isolation::Serializable) => "set transaction isolation level serializable;",
        };
        // Use at least 1 ms, because a `lock_timeout` of 0 disables the timeout.
        let milliseconds = self.lock_timeout.as_millis().clamp(1, i32::MAX as u128);
        format!("{isolation} set local lock_timeout = {milliseconds}")
    }

    /// Inserts the messages into the inbox, calls `handle` with the indexes of the new ones, and
    /// commits. After an error it rolls back.
    ///
    /// Every message that the library processes goes through this function.
    pub(super) async fn transact<T, F>(
        &self,
        mut lease: Lease,
        messages: &[Message],
        handle: impl FnOnce(SharedConnection, Vec<usize>) -> F,
    ) -> Result<Committed<T>, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let start = Instant::now();
        let work = async {
            let mut transaction = lease.transaction()?;
            let claims = self.claim_batch(&mut transaction, messages).await?;
            // Give the connection back, or it could not be lent to the handler.
            drop(transaction);

            let value = handle(lease.share(), indexes_of_new(&claims)).await?;
            lease.commit().await?;
            Ok((claims, value))
        };

        match work.await {
            Ok((claims, value)) => {
                self.metrics.record_commit(&claims, start.elapsed());
                Ok(Committed {
                    lease,
                    claims,
                    value,
                })
            }
            Err(error) => Err(lease.abort(error).await),
        }
    }

    /// Reads the table's columns and keys from the database, and caches them.
    pub(super) async fn read_table(
        &self,
        connection: &mut PgConnection,
    ) -> Result<Arc<Table>, Error> {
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
    ) -> Result<Committed<Outcome<T>>, Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let mut attempt = 1;
        loop {
            let lease = self.begin(pool).await?;
            let handler = handler.clone();
            let handle = |connection: SharedConnection, new: Vec<usize>| async move {
                if new.is_empty() {
                    return Ok(Outcome::Duplicate);
                }
                let value = connection
                    .run_handler(|transaction| handler(transaction, new))
                    .await?;
                Ok(Outcome::Processed(value))
            };
            let error = match self.transact(lease, messages, handle).await {
                Err(error) if error.kind == ErrorKind::Conflict && attempt < MAX_ATTEMPTS => error,
                result => return result,
            };

            let inbox = self.target.name.to_string();
            tracing::debug!(inbox, attempt, %error, "the transaction runs again");
            self.metrics.record_retry(error.kind);
            tokio::time::sleep(CONFLICT_BACKOFF.pause_after(attempt)).await;
            attempt += 1;
        }
    }

    /// Corrects the kind of a failed insert, using the retention and the size of the batch.
    fn refine_claim_error(&self, mut error: Error, messages: &[Message]) -> Error {
        if error.kind == ErrorKind::NoPartition
            && let Err(reason) = self.check_ids_in_retention(messages)
        {
            error = Error::new(ErrorKind::Rejected, reason);
        }
        // Do not reject a whole batch for one bad message, because the others may be valid.
        if error.kind == ErrorKind::Rejected && messages.len() > 1 {
            error.kind = ErrorKind::Database;
        }
        error
    }

    /// Fails if an id is older than the retention, over a day in the future, or not a UUIDv7.
    ///
    /// Only the first is a final rejection, so that an expired backlog does not pause a consumer.
    /// The other two may come from a wrong clock or a wrong source of ids.
    fn check_ids_in_retention(&self, messages: &[Message]) -> Result<(), BoxError> {
        let Some(retention) = self.retention else {
            return Ok(());
        };
        let now = clock::now();
        for message in messages {
            match message.id.created_at() {
                Some(time) if time < now - retention => {
                    let reason = "its id is older than the inbox's retention, so it may have been \
                        processed before";
                    return Err(Failure::reject(reason).into());
                }
                Some(time) if time < now + TimeDelta::days(1) => {}
                Some(_) => return Err("the time in its id is over a day in the future".into()),
                None => return Err("its id is not a UUIDv7".into()),
            }
        }
        Ok(())
    }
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
        return Err(Error::misconfigured("a claim needs an open transaction"));
    }
    Err(error)
}

fn indexes_of_new(claims: &[Claim]) -> Vec<usize> {
    (0..claims.len())
        .filter(|index| claims[*index] == Claim::New)
        .collect()
}
