//! An inbox from a consumer's view: a table's name, its limits, and the insert that claims
//! messages.
//!
//! Only the insert decides whether a message is new. It is never repeated alone, because a
//! repetition would find the row of the first attempt and report a duplicate.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use chrono::TimeDelta;
use sqlx::{PgConnection, Postgres, Transaction};

use super::{Disposition, Error, ErrorKind, Message, lock, table::Table};
use crate::{
    clock,
    name::{InvalidTable, QualifiedName},
};

/// Whether a message was recorded now or before.
#[must_use = "a duplicate must not be processed"]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Claim {
    /// The transaction has recorded the message. Do the work in it, and commit.
    New,
    /// The message was processed before, or it is a repetition within its batch. Acknowledge it.
    Duplicate,
}

/// An inbox table and how to use it. It holds no connection and is cheap to clone.
///
/// Any table with a unique key can be an inbox. Its key and the types of its columns are read from
/// the database at the first use.
///
/// # Examples
/// The table of `inboxd init` needs only its name. Another table needs the column for the id, and
/// each [`Message`] sets the other columns.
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
    /// The name in logs and metrics.
    pub(super) label: Arc<str>,
    pub(super) id_column: String,
    pub(super) lock_timeout: Duration,
    /// Whether statements stay prepared.
    pub(super) persistent: bool,
    retention: Option<TimeDelta>,
    table: Arc<Mutex<Option<Arc<Table>>>>,
}

impl Inbox {
    /// The most messages in one batch. Each holds a lock until its transaction ends, and the
    /// server's lock table is shared.
    pub const MAX_BATCH: usize = 1_000;

    /// An inbox table, written as in SQL: `inbox`, or `sales."Order Inbox"`. The schema is `public`
    /// if it is left out.
    ///
    /// # Errors
    /// If this cannot be the name of an inbox.
    pub fn new(table: &str) -> Result<Self, InvalidTable> {
        let name = QualifiedName::parse_inbox(table)?;
        Ok(Self {
            label: name.to_string().into(),
            name,
            id_column: "message_id".to_owned(),
            lock_timeout: Duration::from_secs(5),
            persistent: true,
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
    /// [`Inbox::process`] sets it as `lock_timeout` of its transactions, so it holds for the
    /// handler's statements as well.
    #[must_use]
    pub fn with_lock_timeout(mut self, timeout: Duration) -> Self {
        self.lock_timeout = timeout;
        self
    }

    /// Keeps no prepared statements, which a pooler in transaction mode may mix up between clients,
    /// as pgbouncer before 1.21 does. Use `persistent(false)` for the queries of your handlers as
    /// well.
    #[must_use]
    pub fn without_prepared_statements(mut self) -> Self {
        self.persistent = false;
        self
    }

    /// States that the inbox is partitioned by `message_id` and keeps this many days. A message
    /// without a partition is then [`ErrorKind::OutsideRetention`] if its own time explains that,
    /// instead of [`ErrorKind::NoPartition`].
    #[must_use]
    pub fn partitioned_by_message_id(mut self, retention_days: u32) -> Self {
        self.retention = Some(TimeDelta::days(retention_days.into()));
        self
    }

    /// Records a message in a transaction of your own, which [`commit`](super::commit()) should
    /// end.
    ///
    /// Set `lock_timeout` in it, or the call waits for as long as another transaction takes to
    /// process the message.
    ///
    /// # Errors
    /// If the message was not recorded. The transaction can only be rolled back then.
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
        transaction: &mut Transaction<'_, Postgres>,
        message: &Message,
    ) -> Result<Claim, Error> {
        let messages = std::slice::from_ref(message);
        Ok(self.claim_on(transaction, messages).await?[0])
    }

    /// Records several messages with one statement, and returns their claims in the same order.
    ///
    /// It takes a statement for each message if the role lacks the privilege `select`, if row
    /// security applies, or if the key has other types than UUIDs, texts, integers and enums.
    ///
    /// # Errors
    /// If no message was recorded. The transaction can only be rolled back then. After
    /// [`ErrorKind::Database`], claim the messages one at a time to find the one at fault.
    pub async fn claim_batch(
        &self,
        transaction: &mut Transaction<'_, Postgres>,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        self.claim_on(transaction, messages).await
    }

    pub(super) async fn claim_on(
        &self,
        connection: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        if messages.len() > Self::MAX_BATCH {
            return Err(Error::new(ErrorKind::TooManyMessages));
        }
        let cached = lock(&self.table).clone();
        let table = match cached {
            Some(table) => table,
            None => self.read_table(connection).await?,
        };
        let error = match table.insert(self, connection, messages).await {
            Ok(claims) => return Ok(claims),
            Err(error) => error,
        };
        // A migration may have changed the table.
        if let ErrorKind::Unusable | ErrorKind::Misconfigured | ErrorKind::Rejected = error.kind() {
            *lock(&self.table) = None;
        }
        let error = match error.kind() {
            ErrorKind::NoPartition if self.is_any_outside_retention(messages) => {
                error.with_kind(ErrorKind::OutsideRetention)
            }
            _ => error,
        };
        match error.disposition() {
            // The other messages may be valid.
            Disposition::Reject if messages.len() > 1 => Err(error.with_kind(ErrorKind::Database)),
            _ => Err(error),
        }
    }

    pub(super) async fn read_table(
        &self,
        connection: &mut PgConnection,
    ) -> Result<Arc<Table>, Error> {
        let table = Arc::new(Table::read(self, connection).await?);
        *lock(&self.table) = Some(Arc::clone(&table));
        Ok(table)
    }

    /// Whether a message belongs to a day that the inbox no longer has, or does not have yet.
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
