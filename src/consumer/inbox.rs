//! An inbox from a consumer's view: a table's name, its limits, and the insert that claims
//! messages.
//!
//! Only the insert decides whether a message is new. It is never repeated alone, because a
//! repetition would find the row of the first attempt and report a duplicate.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chrono::TimeDelta;
use sqlx::{AssertSqlSafe, Postgres, Transaction};
use uuid::Uuid;

use super::{Error, ErrorKind, Message};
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
/// # Examples
/// ```
/// use std::time::Duration;
/// use inboxd::consumer::Inbox;
///
/// let inbox = Inbox::new("inbox")?.with_lock_timeout(Duration::from_secs(2));
/// # Ok::<(), inboxd::consumer::InvalidTable>(())
/// ```
#[derive(Debug, Clone)]
pub struct Inbox {
    pub(super) statements: Arc<Statements>,
    pub(super) lock_timeout: Duration,
    persistent: bool,
    retention: Option<TimeDelta>,
}

#[derive(Debug)]
pub(super) struct Statements {
    pub(super) table: String,
    claim: String,
    claim_batch: String,
}

impl Inbox {
    /// The most messages in one batch. Each holds a lock until its transaction ends, and the
    /// server's lock table is shared.
    pub const MAX_BATCH: usize = 1_000;

    /// An inbox table, written as in SQL: `inbox`, or `sales."Order Inbox"`. It needs the key
    /// `message_id uuid` and the column `topic`, as the table of `inboxd init` has.
    ///
    /// # Errors
    /// If this cannot be the name of an inbox.
    pub fn new(table: &str) -> Result<Self, InvalidTable> {
        let name = QualifiedName::parse_inbox(table)?;
        let table = name.quoted();
        let statements = Statements {
            claim: format!(
                "insert into {table} (message_id, topic) values ($1, $2) on conflict do nothing"
            ),
            // In the order of ids, so that two batches never wait for each other.
            claim_batch: format!(
                "insert into {table} (message_id, topic) select * from unnest($1::uuid[], \
                 $2::text[]) order by 1 \
                 on conflict do nothing returning message_id"
            ),
            table: name.to_string(),
        };
        Ok(Self {
            statements: Arc::new(statements),
            lock_timeout: Duration::from_secs(5),
            persistent: true,
            retention: None,
        })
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
    /// # async fn example(pool: sqlx::PgPool, inbox: Inbox, message: Message) -> Result<(), Box<dyn std::error::Error>> {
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
        let insert = sqlx::query(AssertSqlSafe(self.statements.claim.clone()))
            .bind(message.id.uuid())
            .bind(&message.topic)
            .persistent(self.persistent);
        let result = insert.execute(&mut **transaction).await;
        let done = result.map_err(|error| self.explain(error.into(), &[message]))?;
        Ok(if done.rows_affected() == 0 {
            Claim::Duplicate
        } else {
            Claim::New
        })
    }

    /// Records several messages in one round trip and answers in their order. The role needs the
    /// privilege `select`.
    ///
    /// # Errors
    /// If no message was recorded. The transaction can only be rolled back then.
    pub async fn claim_batch(
        &self,
        transaction: &mut Transaction<'_, Postgres>,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        let topics: BTreeMap<_, _> = messages
            .iter()
            .map(|message| (message.id, &message.topic))
            .collect();
        if topics.len() > Self::MAX_BATCH {
            return Err(Error::new(ErrorKind::TooManyMessages));
        }
        let (ids, topics): (Vec<_>, Vec<_>) = topics
            .into_iter()
            .map(|(id, topic)| (id.uuid(), topic))
            .unzip();
        let insert = sqlx::query_scalar(AssertSqlSafe(self.statements.claim_batch.clone()))
            .bind(ids)
            .bind(topics)
            .persistent(self.persistent);
        let result = insert.fetch_all(&mut **transaction).await;
        let new = result
            .map_err(|error| self.explain(error.into(), &messages.iter().collect::<Vec<_>>()))?;
        let mut new: BTreeSet<Uuid> = new.into_iter().collect();
        // A message that is there twice is new the first time only.
        let claim = |message: &Message| match new.remove(&message.id.uuid()) {
            true => Claim::New,
            false => Claim::Duplicate,
        };
        Ok(messages.iter().map(claim).collect())
    }

    /// Tells a missing partition from a message that belongs to a day which the inbox no longer or
    /// not yet has.
    fn explain(&self, error: Error, messages: &[&Message]) -> Error {
        let Some(retention) = self
            .retention
            .filter(|_| error.kind() == ErrorKind::NoPartition)
        else {
            return error;
        };
        let now = clock::now();
        let kept = now - retention..now + TimeDelta::days(1);
        let is_kept = |message: &&Message| {
            message
                .id
                .created_at()
                .is_some_and(|time| kept.contains(&time))
        };
        match messages.iter().all(is_kept) {
            true => error,
            false => error.with_kind(ErrorKind::OutsideRetention),
        }
    }
}
