//! Begins and commits transactions safely. sqlx alone can leak an open transaction, can report a
//! rollback as a commit, and keeps silent or read-only connections in its pool.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
    time::{Duration, Instant},
};

use sqlx::{
    AssertSqlSafe, Connection, Executor, PgConnection, PgPool, Postgres, SqlSafeStr, Transaction,
    pool::PoolConnection, postgres::PgTransactionManager,
};
use sqlx_core::transaction::TransactionManager;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{Error, ErrorKind, Inbox, cause};

/// `select` fails in an aborted transaction and `commit and chain` outside of one, so neither looks
/// like a success. sqlx does not see this COMMIT, and later rolls back the empty chained one.
const COMMIT: &str = "select; commit and chain";

/// A connection that does not answer ROLLBACK in this time is closed.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The transaction in which a handler works. Use it as a connection:
/// `query.execute(&mut *transaction)`, or pass `&mut transaction` as a `&mut PgConnection`.
///
/// It has the database's default isolation level. It is committed after the handler returned `Ok`,
/// and rolled back in every other case.
#[derive(Debug)]
pub struct HandlerTransaction(OwnedMutexGuard<PoolConnection<Postgres>>);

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

/// A pooled connection with an open transaction, which is rolled back on drop. Each commit begins
/// the next transaction, so a busy consumer needs no round trip for BEGIN.
pub(super) struct Lease {
    connection: Arc<Mutex<PoolConnection<Postgres>>>,
    settings: String,
    /// True if a statement may be running, so that a drop must wait for the rollback's answer.
    is_in_use: bool,
    pub(super) since: Instant,
}

pub(super) struct Aborted {
    pub(super) error: Error,
    pub(super) is_lost: bool,
}

impl Lease {
    pub(super) async fn begin(inbox: &Inbox, pool: &PgPool) -> Result<Self, Error> {
        // Use at least 1 ms, because a `lock_timeout` of 0 disables the timeout.
        let milliseconds = inbox.lock_timeout.as_millis().clamp(1, i32::MAX as u128);
        // A failure to connect is an outage or a wrong setting, and never the message's fault.
        let refused = |error: sqlx::Error| match cause::in_claim(&error) {
            ErrorKind::Misconfigured | ErrorKind::Unusable => Error::from(error),
            _ => Error::caused_by(ErrorKind::Unavailable, error),
        };
        let mut lease = Self {
            connection: Arc::new(Mutex::new(pool.acquire().await.map_err(refused)?)),
            settings: format!("set local lock_timeout = {milliseconds}"),
            is_in_use: true,
            since: Instant::now(),
        };
        let statement = AssertSqlSafe(format!("begin; {}", lease.settings)).into_sql_str();
        let mut connection = lease.lend()?;
        let begun = PgTransactionManager::begin(&mut connection, Some(statement)).await;
        begun.map_err(refused)?;
        Ok(lease)
    }

    /// Borrows the transaction. Fails if an earlier handler has kept its `HandlerTransaction`.
    pub(super) fn lend(&mut self) -> Result<HandlerTransaction, Error> {
        self.is_in_use = true;
        let guard = Arc::clone(&self.connection).try_lock_owned();
        guard
            .map(HandlerTransaction)
            .map_err(|_| Error::new(ErrorKind::RolledBack))
    }

    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        let statement = format!("{COMMIT}; {}", self.settings);
        send_commit(&mut *self.lend()?, statement).await?;
        self.is_in_use = false;
        Ok(())
    }

    /// Rolls back after an error. If the connection turns out to be lost, the error becomes an
    /// outage, so that it does not count against the message.
    pub(super) async fn abort(mut self, mut error: Error) -> Aborted {
        let Ok(HandlerTransaction(mut connection)) = self.lend() else {
            return Aborted {
                error,
                is_lost: false,
            };
        };
        let is_lost = !roll_back(&mut connection).await;
        self.is_in_use = false;
        match error.kind() {
            // Do not reuse this connection: after a failover, a new one may reach the new primary.
            ErrorKind::Unavailable => connection.close_on_drop(),
            ErrorKind::Handler | ErrorKind::Rejected | ErrorKind::Database if is_lost => {
                error = error.with_kind(ErrorKind::Unavailable);
            }
            _ => {}
        }
        Aborted { error, is_lost }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        match (
            self.connection.try_lock(),
            tokio::runtime::Handle::try_current(),
        ) {
            (Ok(mut connection), _) if !self.is_in_use => queue_rollback(&mut connection),
            (_, Ok(runtime)) => {
                let connection = Arc::clone(&self.connection);
                runtime.spawn(async move { roll_back(&mut *connection.lock().await).await });
            }
            // Without a Tokio runtime no rollback is needed: the connection is closed, not reused.
            _ => {}
        }
    }
}

fn queue_rollback(connection: &mut PgConnection) {
    for _ in 0..PgTransactionManager::get_transaction_depth(connection) {
        PgTransactionManager::start_rollback(connection);
    }
}

/// Returns whether the server has confirmed the rollback. If not, the connection will be closed.
async fn roll_back(connection: &mut PoolConnection<Postgres>) -> bool {
    let rollback = async {
        if PgTransactionManager::get_transaction_depth(connection) == 0 {
            // If BEGIN was cancelled midway, the server may have a transaction that sqlx missed.
            return connection.execute("rollback").await.map(drop);
        }
        queue_rollback(connection);
        connection.ping().await
    };
    let answer = tokio::time::timeout(ROLLBACK_TIMEOUT, rollback).await;
    let is_confirmed = matches!(answer, Ok(Ok(())));
    if !is_confirmed {
        connection.close_on_drop();
    }
    is_confirmed
}

/// Commits a transaction, and fails if the server rolls it back instead.
///
/// If a statement failed and its error was ignored, the server answers COMMIT with ROLLBACK, and
/// sqlx's own `commit` reports success. Use this for a transaction from a pool that contains a
/// [`Inbox::claim`], and not for a savepoint.
///
/// # Errors
/// Fails if the work was not committed or the outcome is unknown. Do not acknowledge the message.
pub async fn commit(mut transaction: Transaction<'_, Postgres>) -> Result<(), Error> {
    send_commit(&mut transaction, COMMIT.to_owned()).await
}

async fn send_commit(connection: &mut PgConnection, statement: String) -> Result<(), Error> {
    match connection.execute(AssertSqlSafe(statement)).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::caused_by(cause::in_commit(&error), error)),
    }
}
