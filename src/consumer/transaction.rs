//! Begins and commits transactions safely. sqlx alone can leak an open transaction, and can report
//! a rollback as a commit.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use sqlx::{AssertSqlSafe, PgConnection, PgPool, Postgres, Transaction};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{Error, ErrorKind, Inbox};

/// The transaction in which a handler works. Use it as a connection: `query.execute(&mut
/// *transaction)`.
///
/// It is committed after the handler returned `Ok`, and rolled back in every other case.
#[derive(Debug)]
pub struct HandlerTransaction(OwnedMutexGuard<Transaction<'static, Postgres>>);

impl Deref for HandlerTransaction {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.0
    }
}

impl DerefMut for HandlerTransaction {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.0
    }
}

/// Begins a transaction with the inbox's settings in one round trip.
pub(super) async fn begin(
    inbox: &Inbox,
    pool: &PgPool,
) -> Result<Transaction<'static, Postgres>, Error> {
    // Zero would mean no limit.
    let milliseconds = inbox.lock_timeout.as_millis().clamp(1, i32::MAX as u128);
    let statement = format!(
        "begin isolation level read committed; set local lock_timeout = '{milliseconds}ms'"
    );
    let pool = pool.clone();
    // In a task of its own, because it must not be cancelled: sqlx would return the connection to
    // the pool with an open transaction that it does not know of.
    let begun = tokio::spawn(async move { pool.begin_with(AssertSqlSafe(statement)).await });
    match begun.await {
        Ok(transaction) => Ok(transaction?),
        // The runtime is shutting down.
        Err(_) => Err(Error::new(ErrorKind::Unavailable)),
    }
}

/// Lends a transaction to a handler and takes it back.
///
/// # Errors
/// If the handler fails, or keeps the transaction.
pub(super) async fn lend<T, F: Future<Output = Result<T, Error>>>(
    transaction: Transaction<'static, Postgres>,
    handler: impl FnOnce(HandlerTransaction) -> F,
) -> Result<(T, Transaction<'static, Postgres>), Error> {
    let shared = Arc::new(Mutex::new(transaction));
    let lent = HandlerTransaction(Arc::clone(&shared).lock_owned().await);
    let value = handler(lent).await?;
    match Arc::into_inner(shared) {
        Some(transaction) => Ok((value, transaction.into_inner())),
        None => Err(Error::new(ErrorKind::RolledBack)),
    }
}

/// Commits, and makes sure of it in the same round trip.
///
/// If a statement failed and its error was ignored, the server answers COMMIT with ROLLBACK, and
/// sqlx's own `commit` reports success. Use this for a transaction from a pool that contains a
/// [`Inbox::claim`], and not for a savepoint.
///
/// # Errors
/// If the work is not committed, or if that is not known. Do not acknowledge the message.
pub async fn commit(mut transaction: Transaction<'_, Postgres>) -> Result<(), Error> {
    // The first statement fails in an aborted transaction, and the second outside of one. The
    // chained transaction is for sqlx, which does not notice the COMMIT and sends a ROLLBACK when
    // the connection returns to its pool.
    let committing = sqlx::raw_sql("select; commit and chain").execute(&mut *transaction);
    committing.await.map(drop).map_err(Error::from_commit)
}
