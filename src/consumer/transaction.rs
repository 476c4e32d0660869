//! Begins and commits transactions safely. The library commits only the transaction that it has
//! begun, which it recognises by a [`mark`]. sqlx alone can report a rollback as a commit, and
//! keeps silent or read-only connections in its pool.

mod handler;
mod mark;
mod nesting;
#[cfg(feature = "broker")]
mod series;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt;
use sqlx::{
    AssertSqlSafe, Connection, Executor, PgConnection, PgPool, Postgres, Row, SqlSafeStr,
    Transaction, postgres::PgTransactionManager,
};
use sqlx_core::transaction::TransactionManager;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, timeout},
};

pub use self::handler::HandlerTransaction;
pub(super) use self::handler::SharedConnection;
use super::{
    causes::BoxError,
    classify::{self, Stage},
    error::Error,
    kind::ErrorKind,
    pool::PooledConnection,
    retry_rules::Blame,
    server_limits::{LimitsOfPools, ServerLimits},
    time_limit::{self, ANSWER_TIMEOUT, DEFAULT_LIMIT, TimeLimit},
};

/// Unlike a plain COMMIT, this one fails outside a transaction. It still succeeds in an aborted
/// transaction, so another statement must come first, and fail there.
///
/// sqlx does not see this COMMIT. It later rolls back the empty transaction that the chain began.
const COMMIT: &str = "commit and chain";

/// A connection that does not answer ROLLBACK in this time is closed.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

impl HandlerTransaction {
    /// Runs a handler in a new transaction, without recording a message in an inbox. If the handler
    /// returns `Ok`, this function commits the transaction and returns the handler's value.
    ///
    /// Use it in unit tests:
    /// `HandlerTransaction::run(&pool, |transaction| handle(transaction, delivery)).await`.
    ///
    /// The transaction has [a time limit](super::Inbox::with_timeout) of one minute.
    ///
    /// # Errors
    /// Returns an error if the handler fails, or if the transaction cannot be begun or committed.
    /// It is the same error that a consumer would see, so a test can check [`Error::kind`].
    pub async fn run<T, E, F>(pool: &PgPool, handler: impl FnOnce(Self) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let settings = |limits: ServerLimits| limits.sql(DEFAULT_LIMIT);
        let mut lease = Lease::begin(pool, &LimitsOfPools::default(), settings).await?;
        let limit = TimeLimit::start(DEFAULT_LIMIT);
        let work = async {
            lease.prepare_for_handlers().await?;
            let value = lease.share().run_handler(limit, handler).await?;
            lease.commit().await?;
            Ok(value)
        };
        let longest = time_limit::for_silent_database(DEFAULT_LIMIT);
        let result = time_limit::await_database(longest, work).await;
        result.map_err(|error| lease.correct_for_open_commit(error))
    }
}

/// A pooled connection whose transaction is rolled back on drop. A broker's consumer uses it for a
/// whole series of transactions, as `series.rs` describes.
pub(super) struct Lease {
    connection: SharedConnection,
    /// The statements that start each transaction.
    settings: String,
    /// Whether a message waits for the next transaction. Only a series has one.
    has_backlog: Option<Arc<AtomicBool>>,
    /// When the transaction's BEGIN was sent. `None` between two transactions of a series.
    begun_at: Option<Instant>,
    is_marked: bool,
    /// Whether a commit may mark the next transaction. The mark takes a snapshot, and under any
    /// level but READ COMMITTED the next message would have to use that.
    marks_in_advance: bool,
    /// True if a statement may be running, so that a drop must wait for the rollback's answer.
    is_in_use: bool,
    /// True while the answer to a commit is awaited, and after that wait has been cancelled.
    is_committing: bool,
}

impl Lease {
    /// Takes a connection from the pool for one transaction, which starts with `settings`. The time
    /// limit is the pool's own for a connection, plus [`ANSWER_TIMEOUT`] for the BEGIN.
    pub(super) async fn begin(
        pool: &PgPool,
        known: &LimitsOfPools,
        settings: impl FnOnce(ServerLimits) -> String,
    ) -> Result<Self, Error> {
        let acquire_timeout = pool.options().get_acquire_timeout();
        let limit = acquire_timeout.saturating_add(ANSWER_TIMEOUT);
        time_limit::await_database(limit, Self::acquire_and_begin(pool, known, settings)).await
    }

    async fn acquire_and_begin(
        pool: &PgPool,
        known: &LimitsOfPools,
        settings: impl FnOnce(ServerLimits) -> String,
    ) -> Result<Self, Error> {
        let mut connection = PooledConnection::acquire(pool)
            .await
            .map_err(|error| Error::from_stage(Stage::Begin, error).explain_pool_timeout())?;
        let limits = known.get_or_read(pool, &mut connection).await;
        let settings = settings(limits.map_err(|error| Error::from_stage(Stage::Begin, error))?);
        let statement = AssertSqlSafe(format!("begin; {settings} {}", mark::SET)).into_sql_str();
        let begun_at = Some(Instant::now());
        PgTransactionManager::begin(&mut connection, Some(statement))
            .await
            .map_err(|error| Error::from_stage(Stage::Begin, error))?;
        Ok(Self {
            connection: SharedConnection(Arc::new(Mutex::new(connection))),
            settings,
            has_backlog: None,
            begun_at,
            is_marked: true,
            marks_in_advance: false,
            is_in_use: false,
            is_committing: false,
        })
    }

    fn is_series(&self) -> bool {
        self.has_backlog.is_some()
    }

    /// Gives the transaction its mark and its spare level of [`nesting`], unless it has them.
    pub(super) async fn prepare_for_handlers(&mut self) -> Result<(), Error> {
        let mut connection = self.transaction()?;
        let prepare = async {
            if !self.is_marked {
                connection.execute(mark::SET).await?;
                self.is_marked = true;
            }
            if nesting::has_spare_level(&connection) {
                return Ok(());
            }

            nesting::add_spare_level(&mut connection).await?;
            // The savepoint goes at once. In a subtransaction, the `xmin` of the handler's rows
            // would differ from the id of their transaction.
            let mut sql = nesting::RELEASE_SAVEPOINT.to_owned();
            if self.is_series() {
                sql += "; show transaction_isolation";
            }
            for row in connection.fetch_all(AssertSqlSafe(sql)).await? {
                self.marks_in_advance = row.try_get::<&str, _>(0)? == "read committed";
            }
            Ok(())
        };
        prepare.await.map_err(Error::from_own_statement)
    }

    /// Returns a handle with which the connection can be lent to handlers. The lease then counts as
    /// in use until the next commit or rollback.
    pub(super) fn share(&mut self) -> SharedConnection {
        self.is_in_use = true;
        self.connection.clone()
    }

    /// Borrows the connection for the library's own statements, and marks the lease as in use.
    /// Fails if a handler has kept its transaction.
    pub(super) fn transaction(&mut self) -> Result<OwnedMutexGuard<PooledConnection>, Error> {
        debug_assert!(
            self.begun_at.is_some(),
            "the statements would commit one by one"
        );
        self.share().lend()
    }

    /// Checks the mark and commits. In a backlog, the same round trip begins the next transaction.
    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        // Without a mark, no handler has run.
        let check = if self.is_marked {
            mark::REMOVE
        } else {
            "select"
        };
        let now = Instant::now();
        let (commit, begun_at) = match &self.has_backlog {
            None => (format!("{COMMIT}; {}", await_rollback_sql()), Some(now)),
            Some(has_backlog) if has_backlog.load(Ordering::Relaxed) => {
                let mark = if self.marks_in_advance { mark::SET } else { "" };
                (format!("{COMMIT}; {} {mark}", self.settings), Some(now))
            }
            // After a handler, the check would fail if the transaction had ended.
            Some(_) => ("commit".to_owned(), None),
        };

        let mut transaction = self.transaction()?;
        self.is_committing = true;
        let result = send_commit(&mut transaction, format!("{check}; {commit}")).await;
        self.is_committing = false;
        result?;
        self.begun_at = begun_at;
        self.is_marked = self.marks_in_advance;
        self.is_in_use = false;
        Ok(())
    }

    /// Corrects the error of a wait that ran out during the commit, which may have succeeded.
    pub(super) fn correct_for_open_commit(&self, mut error: Error) -> Error {
        if self.is_committing {
            error.kind = ErrorKind::CommitUnknown;
        }
        error
    }

    /// Rolls back after an error. Returns that error, corrected if the connection was lost.
    pub(super) async fn abort(&mut self, mut error: Error) -> Error {
        let Ok(mut connection) = self.transaction() else {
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
        // In a transaction without a running statement, it is enough to queue the rollback.
        // Otherwise a task waits for the connection and for the server's answer.
        let has_transaction = self.begun_at.is_some();
        if has_transaction
            && !self.is_in_use
            && let Ok(mut connection) = self.connection.0.try_lock()
        {
            if self.is_series() && nesting::has_spare_level(&connection) {
                send_unanswered(&mut connection, nesting::RESTORE_SAVEPOINT);
            }
            nesting::queue_rollback(&mut connection);
            return;
        }

        // Without a Tokio runtime no rollback is needed: the connection is closed, not reused.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let shared = Arc::clone(&self.connection.0);
            runtime.spawn(async move {
                let mut connection = shared.lock().await;
                if has_transaction {
                    let _closed_if_failed = roll_back_or_close(&mut connection).await;
                } else {
                    reset_count_or_close(&mut connection).await;
                }
            });
        }
    }
}

/// Corrects an error after which the rollback has failed.
///
/// A failure on a lost connection is an outage, and does not count against the message. The
/// exception is a session that the server has ended because the handler was too slow.
fn with_lost_connection(mut error: Error, rollback_error: sqlx::Error) -> Error {
    if Blame::of(error.kind) == Blame::Message && !error.is_session_timeout() {
        // If the handler has sent nothing since the session ended, the rollback receives the
        // server's reason for ending it.
        let reason = Error::from_stage(Stage::Handler, rollback_error);
        if reason.is_session_timeout() {
            error = reason;
        } else {
            error.kind = ErrorKind::Unavailable;
        }
    }
    error.is_connection_lost = true;
    error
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

/// Ends whatever transaction the server has, and brings sqlx's count of levels back to zero.
async fn roll_back(connection: &mut PgConnection) -> sqlx::Result<()> {
    finish_requests(connection).await?;
    if nesting::has_spare_level(connection) {
        let statement = format!("rollback; begin; {}", await_rollback_sql());
        connection.execute(AssertSqlSafe(statement)).await?;
    } else if !connection.is_in_transaction() {
        connection.execute("rollback").await?;
    }
    nesting::queue_rollback(connection);
    finish_requests(connection).await
}

/// Brings sqlx's count of levels back to zero on a connection that has no transaction. Only a
/// rollback lowers that count, so this begins a transaction for it.
async fn reset_count_or_close(connection: &mut PooledConnection) {
    let statement = AssertSqlSafe(format!("begin; {}", await_rollback_sql()));
    match timeout(ROLLBACK_TIMEOUT, connection.execute(statement)).await {
        Ok(Ok(_)) => nesting::queue_rollback(connection),
        Ok(Err(_)) | Err(_) => connection.close_on_drop(),
    }
}

/// The statements that start a transaction whose only purpose is that sqlx can roll it back.
fn await_rollback_sql() -> String {
    time_limit::empty_transaction_sql() + nesting::RESTORE_SAVEPOINT
}

/// Sends a statement on a connection that owes no answer. The connection's next use reads this one.
fn send_unanswered(connection: &mut PgConnection, statement: &'static str) {
    let _unanswered = connection.execute(statement).now_or_never();
}

/// Sends what sqlx has queued, and waits for all answers. Ignores the errors of those statements.
async fn finish_requests(connection: &mut PgConnection) -> sqlx::Result<()> {
    // Each ping stops at the next error, and only an earlier statement can cause one.
    loop {
        match connection.ping().await {
            Err(error) if classify::is_session_alive(&error) => {}
            result => return result,
        }
    }
}

/// Commits a transaction that was begun with `pool.begin()`, and returns an error if the server
/// rolls the transaction back instead.
///
/// Use this function instead of sqlx's own `commit`. If a statement has failed and its error was
/// ignored, PostgreSQL answers COMMIT with ROLLBACK, but sqlx still reports success.
///
/// This function cannot tell whether the transaction is still the one in which you have claimed the
/// message. See [`Inbox::claim`](super::Inbox::claim).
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
    let statement = format!("select; {COMMIT}; {}", time_limit::empty_transaction_sql());
    send_commit(&mut transaction, statement).await
}

/// Runs a statement that commits, and classifies its error as that of a commit.
async fn send_commit(connection: &mut PgConnection, statement: String) -> Result<(), Error> {
    match connection.execute(AssertSqlSafe(statement)).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::from_stage(Stage::Commit, error)),
    }
}
