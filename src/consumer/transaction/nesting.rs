//! Keeps sqlx from ending the library's transaction. In sqlx 0.9.1, a nested `begin` that fails or
//! is cancelled rolls back one level too many, after which statements would commit on their own.
//!
//! So a handler runs at a spare level of sqlx's count, which absorbs that rollback. Only a
//! savepoint raises the count, but the count stays after the server has released that savepoint.

use sqlx::{Connection, PgConnection, postgres::PgTransactionManager};
use sqlx_core::transaction::TransactionManager;

/// Creates the savepoint to which sqlx rolls back when it leaves the spare level.
pub(super) const RESTORE_SAVEPOINT: &str = "savepoint _sqlx_savepoint_1";

pub(super) const RELEASE_SAVEPOINT: &str = "release _sqlx_savepoint_1";

pub(super) fn has_spare_level(connection: &PgConnection) -> bool {
    PgTransactionManager::get_transaction_depth(connection) > 1
}

pub(super) async fn add_spare_level(connection: &mut PgConnection) -> sqlx::Result<()> {
    PgTransactionManager::begin(connection, None).await
}

/// Makes sqlx send ROLLBACK before the next statement, for each level.
pub(super) fn queue_rollback(connection: &mut PgConnection) {
    while connection.is_in_transaction() {
        PgTransactionManager::start_rollback(connection);
    }
}
