//! Claims messages by inserting them into the inbox table, in a transaction that is open already.
//!
//! Only the insert can find that a message is new. It is never retried outside its transaction,
//! because a retry could find the first attempt's row and wrongly report a duplicate.

use std::{iter::zip, slice, sync::Arc};

use sqlx::{Connection, Executor, PgConnection};

use super::{
    Inbox, id_time,
    table::{Indexes, Table},
};
use crate::{
    clock,
    consumer::{error::Error, kind::ErrorKind, lock, message::Message, outcome::Claim},
};

impl Inbox {
    /// Records a message in the inbox within an open transaction, and returns whether the message
    /// is new or a duplicate.
    ///
    /// The transaction can be one that your code has begun, which you should end with
    /// [`commit`](crate::consumer::commit()). It can also be one that a framework has begun on this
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

    /// Claims the messages, except those that the replay lookup finds.
    pub(super) async fn claim_unless_found(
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
