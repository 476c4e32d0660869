//! [`Inbox`] and its settings. `claim.rs` inserts a message into the inbox table, and `process.rs`
//! handles it in the same transaction.

mod claim;
#[cfg(feature = "broker")]
mod for_broker;
mod id_time;
mod process;
mod replay;
mod table;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use chrono::TimeDelta;
use sqlx::PgPool;

#[cfg(feature = "broker")]
pub(super) use self::for_broker::NameColumn;
use self::{
    replay::ReplayLookup,
    table::{Table, Target},
};
use super::{
    batch::SplitWarnings,
    error::Error,
    kind::ErrorKind,
    metrics::Metrics,
    server_limits::{LimitsOfPools, ServerLimits},
    time_limit,
    transaction::Lease,
};
use crate::name::{InvalidTable, QualifiedName};

const DEFAULT_ID_COLUMN: &str = "message_id";
const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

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
/// each [`Message`](super::Message).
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
    limits_of_pools: Arc<LimitsOfPools>,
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
            limits_of_pools: Arc::default(),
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
    /// It is at most a third of the transaction's [time limit](Inbox::with_timeout), and of the
    /// server's `statement_timeout` and `transaction_timeout`.
    #[must_use]
    pub fn with_lock_timeout(mut self, timeout: Duration) -> Self {
        self.lock_timeout = timeout;
        self
    }

    /// Sets the time limit of each transaction that the library begins for this inbox. The default
    /// is one minute, so **raise it if a handler can take longer**. The wait for a connection does
    /// not count, and neither does an earlier attempt.
    ///
    /// A handler that is still running at the limit is cancelled, and fails with
    /// [`ErrorKind::TimedOut`]. If the database has not answered 10 seconds later, the error is
    /// [`ErrorKind::Unavailable`], or [`ErrorKind::CommitUnknown`] if [`Inbox::process`] had
    /// already sent the commit.
    ///
    /// The server enforces the limit too, which releases the locks of a connection that has gone
    /// silent. Each transaction sets `statement_timeout` to the limit plus 1 second, and
    /// `idle_in_transaction_session_timeout` to the limit plus 15 seconds. If either setting
    /// already has a lower value other than 0, it is left unchanged. The inbox reads both settings
    /// at most once a minute for each pool.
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

    /// Begins a transaction with the inbox's settings.
    pub(super) async fn begin(&self, pool: &PgPool) -> Result<Lease, Error> {
        Lease::begin(pool, &self.limits_of_pools, |limits| {
            self.settings_sql(limits)
        })
        .await
    }

    /// The statements that apply the inbox's settings to a transaction. They take no snapshot, so
    /// they can run before its message has arrived.
    fn settings_sql(&self, limits: ServerLimits) -> String {
        let isolation = match self.isolation {
            None => "",
            Some(Isolation::RepeatableRead) => "set transaction isolation level repeatable read;",
            Some(Isolation::Serializable) => "set transaction isolation level serializable;",
        };
        let lock_timeout = self
            .lock_timeout
            .min(limits.longest_lock_wait(self.timeout));
        isolation.to_owned()
            + &time_limit::setting_sql("lock_timeout", lock_timeout)
            + &limits.sql(self.timeout)
    }
}
