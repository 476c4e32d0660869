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

use super::{
    BoxError, Error, ErrorKind,
    judge::{self, Stage},
    kind::Blame,
};

/// `select` fails in an aborted transaction and `commit and chain` outside of one, so neither looks
/// like a success. sqlx does not see this COMMIT, and later rolls back the empty chained one.
const COMMIT: &str = "select; commit and chain";

/// A connection that does not answer ROLLBACK in this time is closed.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The transaction in which a handler works. Use it as a connection:
/// `query.execute(&mut *transaction)`, or pass `&mut transaction` as a `&mut PgConnection`.
///
/// It is committed after the handler returned `Ok`, and rolled back in every other case. Work on
/// any other connection is not part of it, and can happen twice.
#[derive(Debug)]
pub struct HandlerTransaction(OwnedMutexGuard<PoolConnection<Postgres>>);

impl HandlerTransaction {
    /// Runs a handler without an inbox, and commits if it returns `Ok`. This is for unit tests:
    /// `HandlerTransaction::run(&pool, |transaction| handle(transaction, delivery)).await`.
    ///
    /// # Errors
    /// Fails with the error that a consumer would see, so a test can check [`Error::kind`].
    pub async fn run<T, E: Into<BoxError>, F: Future<Output = Result<T, E>>>(
        pool: &PgPool,
        handler: impl FnOnce(Self) -> F,
    ) -> Result<T, Error> {
        let mut lease = Lease::begin(pool, String::new()).await?;
        let value = lease.share().handle(handler).await?;
        lease.commit().await.map(|()| value)
    }
}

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

/// The connection of a [`Lease`], which is lent to one handler at a time.
#[derive(Clone)]
pub(super) struct Shared(Arc<Mutex<PoolConnection<Postgres>>>);

impl Shared {
    pub(super) fn lend(self) -> Result<HandlerTransaction, Error> {
        let kept = |_| Error::new(ErrorKind::RolledBack, "the transaction was kept");
        Ok(HandlerTransaction(self.0.try_lock_owned().map_err(kept)?))
    }

    pub(super) async fn handle<T, E: Into<BoxError>, F: Future<Output = Result<T, E>>>(
        self,
        handler: impl FnOnce(HandlerTransaction) -> F,
    ) -> Result<T, Error> {
        let result = handler(self.lend()?).await;
        result.map_err(|error| Error::judged(Stage::Handler, error))
    }
}

/// A pooled connection with an open transaction, which is rolled back on drop. Each commit begins
/// the next transaction, so a busy consumer needs no round trip for BEGIN or for the pool.
pub(super) struct Lease {
    connection: Shared,
    /// The statements that start each transaction.
    settings: String,
    /// True if a statement may be running, so that a drop must wait for the rollback's answer.
    is_in_use: bool,
    pub(super) since: Instant,
}

impl Lease {
    pub(super) async fn begin(pool: &PgPool, settings: String) -> Result<Self, Error> {
        let refused = |error| Error::judged(Stage::Begin, error);
        let statement = AssertSqlSafe(format!("begin; {settings}")).into_sql_str();
        let mut lease = Self {
            connection: Shared(Arc::new(Mutex::new(pool.acquire().await.map_err(refused)?))),
            settings,
            is_in_use: true,
            since: Instant::now(),
        };
        let mut connection = lease.share().lend()?;
        let begun = PgTransactionManager::begin(&mut connection, Some(statement)).await;
        begun.map(|()| lease).map_err(refused)
    }

    pub(super) fn share(&mut self) -> Shared {
        self.is_in_use = true;
        self.connection.clone()
    }

    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        let statement = format!("{COMMIT}; {}", self.settings);
        send_commit(&mut *self.share().lend()?, statement).await?;
        self.is_in_use = false;
        Ok(())
    }

    /// Rolls back after an error. If the connection turns out to be lost, the error becomes an
    /// outage, so that it does not count against the message.
    pub(super) async fn abort(mut self, mut error: Error) -> Error {
        if let Ok(HandlerTransaction(mut connection)) = self.share().lend() {
            error.is_connection_lost = !roll_back(&mut connection).await;
            self.is_in_use = false;
            match error.kind.blame() {
                Blame::Message if error.is_connection_lost => error.kind = ErrorKind::Unavailable,
                // A new connection may reach a new primary, and has no stale prepared statements.
                _ if judge::needs_new_connection(&error) => connection.close_on_drop(),
                _ => {}
            }
        }
        error
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::try_current();
        match (self.connection.0.try_lock(), runtime) {
            (Ok(mut connection), _) if !self.is_in_use => queue_rollback(&mut connection),
            (_, Ok(runtime)) => {
                let connection = Arc::clone(&self.connection.0);
                runtime.spawn(async move { roll_back(&mut *connection.lock().await).await });
            }
            // Without a Tokio runtime no rollback is needed: the connection is closed, not reused.
            _ => {}
        }
    }
}

fn queue_rollback(connection: &mut PgConnection) {
    while connection.is_in_transaction() {
        PgTransactionManager::start_rollback(connection);
    }
}

/// Returns whether the server has confirmed the rollback. If not, the connection will be closed.
async fn roll_back(connection: &mut PoolConnection<Postgres>) -> bool {
    let rollback = async {
        if !connection.is_in_transaction() {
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

/// Commits a transaction from `pool.begin()`, and fails if the server rolls it back instead.
///
/// If a statement failed and its error was ignored, the server answers COMMIT with ROLLBACK, and
/// sqlx's own `commit` reports success. A savepoint, or a transaction that borrows its connection,
/// is for its owner to commit, and does not compile here:
/// ```compile_fail,E0597
/// # async fn example(mut outer: sqlx::PgTransaction<'static>) -> anyhow::Result<()> {
/// inboxd::consumer::commit(sqlx::Acquire::begin(&mut outer).await?).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// Fails if the work was not committed or the outcome is unknown. Do not acknowledge the message.
pub async fn commit(mut transaction: Transaction<'static, Postgres>) -> Result<(), Error> {
    send_commit(&mut transaction, COMMIT.to_owned()).await
}

async fn send_commit(connection: &mut PgConnection, statement: String) -> Result<(), Error> {
    match connection.execute(AssertSqlSafe(statement)).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::judged(Stage::Commit, error)),
    }
}
