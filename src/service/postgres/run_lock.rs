//! The run lock: an advisory lock that lets only one maintenance run work on a database, however
//! many processes there are. Commands that must not overlap with a run take it too.

use tokio_util::sync::CancellationToken;

use super::{
    Role, Session, Sql,
    advisory_locks::{self, RUN_LOCK},
    sql,
};
use crate::service::error::Result;

/// Waits for the run lock. Fails if another session still has it after ten minutes.
pub(crate) async fn acquire(session: &mut Session) -> Result<()> {
    let never_cancelled = CancellationToken::new();
    acquire_unless(session, &never_cancelled).await?;
    Ok(())
}

/// Waits for the run lock, and fails after ten minutes. Returns `false` without the lock if `stop`
/// is cancelled first.
pub(crate) async fn acquire_unless(
    session: &mut Session,
    stop: &CancellationToken,
) -> Result<bool> {
    advisory_locks::acquire(session, RUN_LOCK, "maintenance run", stop).await
}

/// Takes the run lock if no other session has it, and returns whether it did.
pub(crate) async fn try_acquire(session: &mut Session) -> Result<bool> {
    advisory_locks::try_acquire(session, RUN_LOCK).await
}

/// Takes the run lock until the end of the transaction, or fails with a busy error.
pub(crate) fn take_in_transaction_sql() -> Sql {
    sql!(
        "do $body$ begin
  if not pg_try_advisory_xact_lock({RUN_LOCK}) then
    raise lock_not_available using message = 'a maintenance run is in progress';
  end if;
end $body$",
        RUN_LOCK
    )
}

pub(crate) async fn release(session: &mut Session) -> Result<()> {
    let unlock = sql!("select pg_advisory_unlock({RUN_LOCK})", RUN_LOCK);
    session.fetch_value::<bool>(&Role::Login, unlock).await?;
    Ok(())
}
