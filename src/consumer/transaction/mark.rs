//! The mark by which the library recognises its own transaction. It is a cursor `with hold` whose
//! query fails, and which nobody reads. It has these effects:
//!
//! 1. A handler's COMMIT fails, because it would have to run the query.
//! 2. Any rollback to a point before the mark removes it, and the library then cannot close it.
//!
//! The mark cannot outlive its transaction, so it is safe behind a pooler.

use sqlx::{AssertSqlSafe, Executor, PgConnection};

/// `concat` keeps the planner from evaluating the cast. `classify.rs` recognises the error.
pub(super) const SET: &str = "declare inboxd_transaction no scroll cursor with hold for \
    select pg_catalog.concat('a handler must not send COMMIT')::integer";

/// Fails if the mark is gone, or if the transaction is aborted.
pub(super) const REMOVE: &str = "close inboxd_transaction";

/// Checks the mark, and moves it behind all work so far.
///
/// If a savepoint's `commit` is cancelled, sqlx rolls back to the previous savepoint of that name,
/// which an earlier failure may have left. Only a mark that is younger than the work reveals that.
pub(super) async fn renew(connection: &mut PgConnection) -> sqlx::Result<()> {
    let statement = AssertSqlSafe(format!("{REMOVE}; {SET}"));
    connection.execute(statement).await?;
    Ok(())
}
