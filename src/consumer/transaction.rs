//! Begins and commits transactions safely. sqlx alone can report a rollback as a commit, and keeps
//! silent or read-only connections in its pool.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, Connection, Executor, PgConnection, PgPool, Postgres, SqlSafeStr, Transaction,
    postgres::PgTransactionManager,
};
use sqlx_core::transaction::TransactionManager;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::timeout,
};

use super::{
    causes::BoxError,
    classify::{self, Stage},
    error::Error,
    kind::ErrorKind,
    pool::PooledConnection,
    retry_rules::Blame,
};

/// A commit that fails unless it really commits. `select` fails in an aborted transaction, and
/// `commit and chain` fails outside a transaction.
///
/// sqlx does not see this COMMIT. It later rolls back the empty transaction that the chain began.
const COMMIT: &str = "select; commit and chain";

/// A connection that does not answer ROLLBACK in this time is closed.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The database transaction in which a handler does its work.
///
/// It dereferences to a `PgConnection`. Run a query with `query.execute(&mut *transaction)`, or
/// pass `&mut transaction` to a function that takes a `&mut PgConnection`.
///
/// The library commits the transaction after the handler has returned `Ok`, and rolls it back in
/// every other case. Work on any other connection is not part of this transaction, and can
/// therefore happen twice.
#[derive(Debug)]
pub struct HandlerTransaction(OwnedMutexGuard<PooledConnection>);

impl HandlerTransaction {
    /// Runs a handler in a new transaction, without recording a message in an inbox. If the handler
    /// returns `Ok`, this function commits the transaction and returns the handler's value.
    ///
    /// Use it in unit tests:
    /// `HandlerTransaction::run(&pool, |transaction| handle(transaction, delivery)).await`.
    ///
    /// # Errors
    /// Returns an error if the handler fails, or if the transaction cannot be begun or committed.
    /// It is the same error that a consumer would see, so a test can check [`Error::kind`].
    pub async fn run<T, E, F>(pool: &PgPool, handler: impl FnOnce(Self) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let no_settings = String::new();
        let mut lease = Lease::begin(pool, no_settings).await?;
        let value = lease.share().run_handler(handler).await?;
        lease.commit().await?;
        Ok(value)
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
pub(super) struct SharedConnection(Arc<Mutex<PooledConnection>>);

impl SharedConnection {
    /// Lends the connection. Fails if an earlier handler has kept its transaction.
    fn lend(self) -> Result<HandlerTransaction, Error> {
        match self.0.try_lock_owned() {
            Ok(connection) => Ok(HandlerTransaction(connection)),
            Err(_) => Err(Error::new(
                ErrorKind::RolledBack,
                "a handler has returned, but its HandlerTransaction has not been dropped",
            )),
        }
    }

    /// Lends the connection to a handler, and classifies the handler's error.
    pub(super) async fn run_handler<T, E, F>(
        self,
        handler: impl FnOnce(HandlerTransaction) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        handler(self.lend()?)
            .await
            .map_err(|error| Error::from_stage(Stage::Handler, error))
    }
}

/// A pooled connection with an open transaction, which is rolled back on drop. Each commit begins
/// the next transaction, so a busy consumer needs no round trip for BEGIN or for the pool.
pub(super) struct Lease {
    connection: SharedConnection,
    /// The statements that start each transaction.
    settings: String,
    /// True if a statement may be running, so that a drop must wait for the rollback's answer.
    is_in_use: bool,
}

impl Lease {
    /// Takes a connection from the pool and begins a transaction. The statements in `settings` run
    /// at the start of this transaction and of each later one.
    pub(super) async fn begin(pool: &PgPool, settings: String) -> Result<Self, Error> {
        let mut connection = PooledConnection::acquire(pool)
            .await
            .map_err(|error| Error::from_stage(Stage::Begin, error).explain_pool_timeout())?;
        let statement = AssertSqlSafe(format!("begin; {settings}")).into_sql_str();
        PgTransactionManager::begin(&mut connection, Some(statement))
            .await
            .map_err(|error| Error::from_stage(Stage::Begin, error))?;
        Ok(Self {
            connection: SharedConnection(Arc::new(Mutex::new(connection))),
            settings,
            is_in_use: false,
        })
    }

    /// Returns a handle with which the connection can be lent to handlers. The lease then counts as
    /// in use until the next commit or rollback.
    pub(super) fn share(&mut self) -> SharedConnection {
        self.is_in_use = true;
        self.connection.clone()
    }

    /// Borrows the connection for the library's own statements, and marks the lease as in use.
    /// Fails if a handler has kept its transaction.
    pub(super) fn transaction(&mut self) -> Result<HandlerTransaction, Error> {
        self.share().lend()
    }

    /// Commits, and begins the next transaction with the same settings in the same round trip.
    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        let statement = format!("{COMMIT}; {}", self.settings);
        let mut transaction = self.transaction()?;
        send_commit(&mut transaction, statement).await?;
        self.is_in_use = false;
        Ok(())
    }

    /// Rolls back after an error. Returns that error, corrected if the connection was lost.
    pub(super) async fn abort(&mut self, mut error: Error) -> Error {
        let Ok(HandlerTransaction(mut connection)) = self.transaction() else {
            // The handler still has the connection. Dropping the lease rolls back after it.
            return error;
        };
        let rollback = roll_back_or_close(&mut connection).await;
        self.is_in_use = false;

        if let Err(rollback_error) = rollback {
            error = with_lost_connection(error, rollback_error);
        }
        if error.needs_new_connection() {
            connection.close_on_drop();
        }
        error
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // No statement is running, so it is enough to queue the rollback. Otherwise a task waits
        // for the connection and for the server's answer.
        if !self.is_in_use
            && let Ok(mut connection) = self.connection.0.try_lock()
        {
            queue_rollback(&mut connection);
            return;
        }

        // Without a Tokio runtime no rollback is needed: the connection is closed, not reused.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let shared = Arc::clone(&self.connection.0);
            runtime.spawn(async move {
                let mut connection = shared.lock().await;
                roll_back_or_close(&mut connection).await
            });
        }
    }
}

/// Corrects an error after which the rollback has failed.
///
/// A failure on a lost connection is an outage, and does not count against the message. The
/// exception is a session that the server has ended because the handler was too slow.
fn with_lost_connection(mut error: Error, rollback_error: sqlx::Error) -> Error {
    if Blame::of(error.kind) == Blame::Message && error.kind != ErrorKind::TimedOut {
        // If the handler has sent nothing since the session ended, the rollback receives the
        // server's reason for ending it.
        let reason = Error::from_stage(Stage::Handler, rollback_error);
        if reason.kind == ErrorKind::TimedOut {
            error = reason;
        } else {
            error.kind = ErrorKind::Unavailable;
        }
    }
    error.is_connection_lost = true;
    error
}

/// Makes sqlx send ROLLBACK before the next statement, for each savepoint and the transaction.
fn queue_rollback(connection: &mut PgConnection) {
    while connection.is_in_transaction() {
        PgTransactionManager::start_rollback(connection);
    }
}

/// Rolls back. If the server does not confirm that, it fails and the connection is closed on drop.
async fn roll_back_or_close(connection: &mut PooledConnection) -> sqlx::Result<()> {
    let result = match timeout(ROLLBACK_TIMEOUT, roll_back(connection)).await {
        Ok(result) => result,
        Err(elapsed) => Err(sqlx::Error::Io(elapsed.into())),
    };
    if result.is_err() {
        connection.close_on_drop();
    }
    result
}

/// Sends ROLLBACK, and waits for the server's answer.
async fn roll_back(connection: &mut PgConnection) -> sqlx::Result<()> {
    queue_rollback(connection);
    // The ping sends the queued rollback, and waits for its answer.
    match connection.ping().await {
        // This error belongs to an abandoned statement. The answer to the rollback comes next.
        Err(error) if classify::is_statement_timeout(&error) => connection.ping().await,
        result => result,
    }
}

/// Commits a transaction that was begun with `pool.begin()`, and returns an error if the server
/// rolls the transaction back instead.
///
/// Use this function instead of sqlx's own `commit`. If a statement has failed and its error was
/// ignored, PostgreSQL answers COMMIT with ROLLBACK, but sqlx still reports success.
///
/// You cannot pass a savepoint, or a transaction that borrows its connection, because committing is
/// the responsibility of the code that owns the connection. Such a call does not compile:
/// ```compile_fail,E0597
/// # async fn example(mut outer: sqlx::PgTransaction<'static>) -> anyhow::Result<()> {
/// inboxd::consumer::commit(sqlx::Acquire::begin(&mut outer).await?).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// Returns an error if the transaction was not committed, or if its outcome is unknown
/// ([`ErrorKind::CommitUnknown`]). In both cases, retry the message or exit, and do not acknowledge
/// it. On Kafka, the commit of a later record would skip it.
pub async fn commit(mut transaction: Transaction<'static, Postgres>) -> Result<(), Error> {
    send_commit(&mut transaction, COMMIT.to_owned()).await
}

/// Runs a statement that begins with [`COMMIT`], and classifies its error as that of a commit.
async fn send_commit(connection: &mut PgConnection, statement: String) -> Result<(), Error> {
    match connection.execute(AssertSqlSafe(statement)).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::from_stage(Stage::Commit, error)),
    }
}
