//! [`Inbox`], and the insert that "claims" a message by recording it in the inbox table.
//!
//! Only the insert decides whether a message is new. It is never retried outside its transaction,
//! because a retry could find the first attempt's row and wrongly report a duplicate.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use chrono::TimeDelta;
use sqlx::{Connection, Executor, PgConnection, PgPool};

use super::{Error, ErrorKind, Message, lock, table::Table, transaction::Lease};
use crate::{
    clock,
    name::{InvalidTable, QualifiedName},
};

/// The result of inserting a message into the inbox: the message is new or a duplicate.
#[must_use = "a duplicate must not be processed"]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Claim {
    /// The message is new and is now recorded. Do its work in the same transaction, and commit.
    New,
    /// The message was processed before, or occurs earlier in the same batch. Acknowledge it.
    Duplicate,
}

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
    pub(super) name: QualifiedName,
    pub(super) label: Arc<str>,
    pub(super) id_column: String,
    pub(super) lock_timeout: Duration,
    pub(super) persistent: bool,
    isolation: Option<Isolation>,
    retention: Option<TimeDelta>,
    table: Arc<Mutex<Option<Arc<Table>>>>,
}

impl Inbox {
    /// The maximum number of messages in a batch. Each takes an entry in PostgreSQL's shared lock
    /// table until its transaction ends.
    pub const MAX_BATCH: usize = 1_000;

    /// An inbox table, written as in SQL: `inbox`, or `sales."Order Inbox"`. The schema is `public`
    /// if it is left out.
    ///
    /// # Errors
    /// Fails if `table` is not a valid name for an inbox table.
    pub fn new(table: &str) -> Result<Self, InvalidTable> {
        let name = QualifiedName::parse_inbox(table)?;
        Ok(Self {
            label: name.to_string().into(),
            name,
            id_column: "message_id".to_owned(),
            lock_timeout: Duration::from_secs(5),
            persistent: true,
            isolation: None,
            retention: None,
            table: Arc::default(),
        })
    }

    /// The column that stores a message's id, without quotes. The default is `message_id`.
    #[must_use]
    pub fn with_id_column(mut self, column: impl Into<String>) -> Self {
        self.id_column = column.into();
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
        self.persistent = false;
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
        let messages = std::slice::from_ref(message);
        Ok(self.claim_batch(transaction, messages).await?[0])
    }

    /// Records several messages with one statement, and returns their claims in the same order.
    ///
    /// It falls back to one statement per message if the role lacks `select`, if row security
    /// applies, or if a key column is not a UUID, text, integer or enum.
    ///
    /// # Errors
    /// Fails if the batch could not be recorded. You must then roll back the transaction. After
    /// [`ErrorKind::Database`], claim the messages one at a time to find the one at fault.
    pub async fn claim_batch(
        &self,
        transaction: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        if messages.len() > Self::MAX_BATCH {
            return Err(Error::new(
                ErrorKind::Blocked,
                "the batch exceeds Inbox::MAX_BATCH",
            ));
        }
        if !transaction.is_in_transaction() {
            // sqlx does not know of a plain BEGIN, so let the server check for a transaction.
            let check = transaction.execute("savepoint inboxd; release inboxd");
            check.await.map_err(|error| match Error::from(error) {
                error if error.kind != ErrorKind::RolledBack => error,
                _ => Error::misconfigured("a claim needs an open transaction"),
            })?;
        }
        let cached = lock(&self.table).clone();
        let table = match cached {
            Some(table) => table,
            None => self.read_table(transaction).await?,
        };
        let mut error = match table.insert(self, transaction, messages).await {
            Ok(claims) => return Ok(claims),
            Err(error) => error,
        };
        // Discard the cached columns and keys, because a migration may have changed the table.
        if let ErrorKind::Blocked | ErrorKind::Misconfigured | ErrorKind::Rejected = error.kind {
            *lock(&self.table) = None;
        }
        if error.kind == ErrorKind::NoPartition && self.is_any_outside_retention(messages) {
            let reason = "its id is not a UUIDv7 of a day that the inbox keeps, so it may have \
                been processed before";
            error = Error::new(ErrorKind::Rejected, reason);
        }
        // Do not reject a whole batch for one bad message, because the others may be valid.
        if error.kind == ErrorKind::Rejected && messages.len() > 1 {
            error.kind = ErrorKind::Database;
        }
        Err(error)
    }

    pub(super) async fn begin(&self, pool: &PgPool) -> Result<Lease, Error> {
        let isolation = match self.isolation {
            None => "",
            Some(Isolation::RepeatableRead) => "set transaction isolation level repeatable read;",
            Some(Isolation::Serializable) => "set transaction isolation level serializable;",
        };
        // Use at least 1 ms, because a `lock_timeout` of 0 disables the timeout.
        let milliseconds = self.lock_timeout.as_millis().clamp(1, i32::MAX as u128);
        let settings = format!("{isolation} set local lock_timeout = {milliseconds}");
        Lease::begin(pool, settings).await
    }

    pub(super) async fn read_table(
        &self,
        connection: &mut PgConnection,
    ) -> Result<Arc<Table>, Error> {
        let table = Arc::new(Table::read(self, connection).await?);
        *lock(&self.table) = Some(Arc::clone(&table));
        Ok(table)
    }

    /// Whether any id is not a UUIDv7, is older than the retention, or is over a day in the future.
    fn is_any_outside_retention(&self, messages: &[Message]) -> bool {
        let Some(retention) = self.retention else {
            return false;
        };
        let now = clock::now();
        let kept = now - retention..now + TimeDelta::days(1);
        let mut times = messages.iter().map(|message| message.id.created_at());
        times.any(|time| time.is_none_or(|time| !kept.contains(&time)))
    }
}
