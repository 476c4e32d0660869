//! Messages from BEGIN to COMMIT: the inbox's record of a message and its work are committed
//! together or not at all.

use std::time::{Duration, Instant};

use sqlx::PgPool;

use super::{
    BoxError, Claim, Error, ErrorKind, HandlerTransaction, Inbox, Message, metrics,
    transaction::{begin, commit, lend},
};

/// How often a transaction runs that collides with others.
const MAX_ATTEMPTS: u32 = 5;

/// What became of a message. Acknowledge it in both cases.
#[must_use]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The handler's work is committed. This is what it returned.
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
    /// times. If the handler fails or panics, or if the returned future is dropped, everything is
    /// rolled back.
    ///
    /// # Errors
    /// If the message was not processed, or if that is not known. Do not acknowledge it; see
    /// [`Error::disposition`].
    ///
    /// # Examples
    /// The handler can borrow, and the whole can be spawned:
    /// ```no_run
    /// use inboxd::consumer::{Inbox, Message, MessageId};
    ///
    /// # async fn example(pool: sqlx::PgPool, inbox: Inbox) -> Result<(), Box<dyn std::error::Error>> {
    /// tokio::spawn(async move {
    ///     let item = String::from("book");
    ///     let message = Message::new(MessageId::from_name("order-1")?, "orders");
    ///     let outcome = inbox.process(&pool, &message, async |mut transaction| {
    ///         let query = sqlx::query("update stock set amount = amount - 1 where item = $1").bind(&item);
    ///         query.execute(&mut *transaction).await?;
    ///         Ok(())
    ///     });
    ///     outcome.await?;
    ///     // Acknowledge the message now.
    ///     Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub async fn process<T, F>(
        &self,
        pool: &PgPool,
        message: &Message,
        handler: impl Fn(HandlerTransaction) -> F,
    ) -> Result<Outcome<T>, Error>
    where
        F: Future<Output = Result<T, BoxError>>,
    {
        let messages = std::slice::from_ref(message);
        self.process_batch(pool, messages, |transaction, _| handler(transaction))
            .await
    }

    /// Processes several messages in one transaction. The handler runs once, with the new ones in
    /// their order, and not at all if every message is a duplicate.
    ///
    /// # Errors
    /// If no message was processed, or if that is not known. If the handler cannot tell which
    /// message is at fault, process them one at a time.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(
    /// #     pool: sqlx::PgPool, inbox: inboxd::consumer::Inbox, messages: Vec<inboxd::consumer::Message>
    /// # ) -> Result<(), inboxd::consumer::Error> {
    /// let outcome = inbox.process_batch(&pool, &messages, async |mut transaction, new| {
    ///     let ids: Vec<_> = new.iter().map(|message| message.id.uuid()).collect();
    ///     let query = sqlx::query("insert into orders (id) select unnest($1::uuid[])").bind(ids);
    ///     query.execute(&mut *transaction).await?;
    ///     Ok(())
    /// });
    /// outcome.await?;
    /// // Acknowledge all of them now.
    /// # Ok(())
    /// # }
    /// ```
    pub async fn process_batch<'m, T, F>(
        &self,
        pool: &PgPool,
        messages: &'m [Message],
        handler: impl Fn(HandlerTransaction, Vec<&'m Message>) -> F,
    ) -> Result<Outcome<T>, Error>
    where
        F: Future<Output = Result<T, BoxError>>,
    {
        let start = Instant::now();
        let mut attempt = 1;
        let result = loop {
            match self.process_once(pool, messages, &handler).await {
                Err(error) if error.kind() == ErrorKind::Conflict && attempt < MAX_ATTEMPTS => {
                    tracing::debug!(inbox = self.statements.table, attempt, %error,
                        "the transaction runs again");
                    let limit = Duration::from_millis(10) * attempt;
                    tokio::time::sleep(super::backoff::jitter(limit)).await;
                    attempt += 1;
                }
                result => break result,
            }
        };
        metrics::record(
            &self.statements.table,
            messages.len(),
            start.elapsed(),
            &result,
        );
        result
    }

    async fn process_once<'m, T, F>(
        &self,
        pool: &PgPool,
        messages: &'m [Message],
        handler: &impl Fn(HandlerTransaction, Vec<&'m Message>) -> F,
    ) -> Result<Outcome<T>, Error>
    where
        F: Future<Output = Result<T, BoxError>>,
    {
        // If it is dropped, sqlx rolls back before it lends the connection again.
        let mut transaction = begin(self, pool).await?;
        let claims = match messages {
            [message] => vec![self.claim(&mut transaction, message).await?],
            messages => self.claim_batch(&mut transaction, messages).await?,
        };
        let claimed = messages.iter().zip(claims);
        let new: Vec<_> = claimed
            .filter(|(_, claim)| *claim == Claim::New)
            .map(|(message, _)| message)
            .collect();
        if new.is_empty() {
            return Ok(Outcome::Duplicate);
        }
        let work = async |transaction| handler(transaction, new).await.map_err(Error::from_handler);
        let (value, transaction) = lend(transaction, work).await?;
        commit(transaction).await?;
        Ok(Outcome::Processed(value))
    }
}
