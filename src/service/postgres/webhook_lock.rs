//! The advisory lock that picks the process that posts to a webhook. The server ends the holder's
//! session once it is idle for too long, so a frozen or disconnected process cannot keep the lock.

use std::time::Duration;

use super::{
    Role, Session,
    advisory_locks::{self, WEBHOOK_LOCKS},
    sql,
};
use crate::service::error::Result;

#[derive(Clone, Copy)]
pub(crate) struct WebhookLock {
    pub(crate) receiver_id: i32,
    pub(crate) idle_timeout: Duration,
}

impl WebhookLock {
    /// Takes the lock unless another session has it, and returns whether this session has it now.
    ///
    /// The lock is won in exclusive mode and kept in shared mode, so that it can be handed over.
    pub(crate) async fn try_acquire(self, session: &mut Session) -> Result<bool> {
        let try_lock = sql!(
            "select case
               when not pg_try_advisory_lock({WEBHOOK_LOCKS}, {id}) then false
               when pg_try_advisory_lock_shared({WEBHOOK_LOCKS}, {id})
                 then pg_advisory_unlock({WEBHOOK_LOCKS}, {id})
             end
             from set_config('idle_session_timeout', {timeout}::text, false)",
            WEBHOOK_LOCKS,
            id = self.receiver_id,
            timeout = self.idle_timeout,
        );
        session.fetch_value(&Role::Login, try_lock).await
    }

    /// Moves the lock to a new session, without a moment in which another process could win it.
    /// Does nothing if another process has the lock.
    pub(crate) async fn hand_over(self, old: &mut Session, new: &mut Session) -> Result<()> {
        if !self.try_acquire(old).await? {
            return Ok(());
        }

        let share = sql!(
            "select pg_try_advisory_lock_shared({WEBHOOK_LOCKS}, {id})
             from set_config('idle_session_timeout', {timeout}::text, false)",
            WEBHOOK_LOCKS,
            id = self.receiver_id,
            timeout = self.idle_timeout,
        );
        new.fetch_value::<bool>(&Role::Login, share).await?;

        // The server would notice the end of the old session only later.
        advisory_locks::release_all(old).await
    }
}
