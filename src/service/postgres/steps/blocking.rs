//! Lists the locks with which a step can block consumers, and limits the waits for those locks.
//!
//! Consumers queue behind a request for such a lock, even if it is never granted. With a raised lock
//! timeout, a step therefore does not queue behind a long transaction, and reports a wait that has
//! failed. `run/rules.rs` then keeps the other steps from waiting too.

use std::time::Instant;

use super::repairs::repair_guard;
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Inbox, QualifiedName},
    plan::Action,
    postgres::{
        Session,
        catalog::blockers,
        ddl::lock_limits::{self, LockMode, SHORT_LOCK_TIMEOUT},
        retries::Attempt,
    },
};

/// Whether consumers may have to wait for this step.
pub(crate) fn can_block_consumers(action: &Action, inbox: &Inbox) -> bool {
    // On Citus, these steps also lock the shards, whose locks this server does not show.
    let changes_shards =
        inbox.parent.is_distributed() && matches!(action, Action::Create(_) | Action::Attach(_));
    changes_shards || !locks(action, inbox).is_empty()
}

/// The locks of a step that block consumers. Where PostgreSQL's choice of a mode varies, this is
/// the weaker one, so that no step gives way to a transaction that would not have blocked it.
fn locks<'a>(action: &'a Action, inbox: &'a Inbox) -> Vec<(&'a QualifiedName, LockMode)> {
    use LockMode::{AccessExclusive, ShareRowExclusive};

    let parent = &inbox.parent;
    let related = |mode| parent.related_tables.iter().map(move |table| (table, mode));
    let mut locks = Vec::new();
    match action {
        Action::Create(_) | Action::Attach(_) => {
            locks.extend(related(ShareRowExclusive));
            if let Some(default) = parent.default_partition() {
                locks.push((&default.name, AccessExclusive));
            }
        }
        Action::Detach(_) => {
            locks.extend(related(ShareRowExclusive));
            if lock_limits::needs_plain_detach(parent) {
                locks.push((&parent.name, AccessExclusive));
            }
        }
        Action::Finalize(target) => {
            locks.extend(related(ShareRowExclusive));
            locks.push((&target.partition, AccessExclusive));
        }
        // A detached partition keeps its foreign keys, but no other table references it any more.
        Action::Drop(_) if !parent.foreign_keys.is_empty() => {
            locks.extend(related(AccessExclusive));
        }
        Action::Adjust { table } | Action::RemoveHoldTrigger { table } => {
            locks.push((table, AccessExclusive))
        }
        Action::SaveHeldRows(target) => locks.push((&target.partition, ShareRowExclusive)),
        Action::RestoreKey(target) => locks.push((&target.partition, AccessExclusive)),
        Action::RepairGuard => {
            locks.extend(repair_guard::lock_mode(inbox).map(|mode| (&parent.name, mode)));
        }
        Action::RepairCtidCheck => locks.push((&parent.name, ShareRowExclusive)),
        Action::RepairChangeTrigger => {
            let partitions = inbox
                .partitions_without_change_trigger()
                .unwrap_or_default();
            locks.extend(
                partitions
                    .iter()
                    .map(|partition| (partition, ShareRowExclusive)),
            );
        }

        Action::Upgrade
        | Action::StorePolicy
        | Action::RecordAttachments
        | Action::Open(_)
        | Action::Close { .. }
        | Action::RemoveFilter { .. }
        | Action::Drop(_)
        | Action::Keep(_)
        | Action::Freeze(_)
        | Action::Analyze(_)
        | Action::SetPrivileges
        | Action::ResetGuard { .. }
        | Action::CountDoubled => {}
    }
    locks
}

/// The work of a step, with the limits on its waits for locks.
pub(super) struct Limited<'a, Work> {
    pub(super) work: Work,
    pub(super) action: &'a Action,
    pub(super) inbox: &'a Inbox,
}

impl<Work: Attempt<Output = ()>> Attempt for Limited<'_, Work> {
    type Output = ();

    async fn attempt(&self, session: &mut Session) -> Result<()> {
        // A wait of the default length is harmless, and is the only way past consumers whose
        // transactions follow each other without a gap.
        let is_raised = lock_limits::short_timeout(self.inbox) > SHORT_LOCK_TIMEOUT;
        if !is_raised || !can_block_consumers(self.action, self.inbox) {
            return self.work.attempt(session).await;
        }
        refuse_to_queue(session, self.action, self.inbox).await?;

        let start = Instant::now();
        let mut result = self.work.attempt(session).await;
        if let Err(error) = &mut result {
            // A `nowait` lock does not use up the budget.
            error.has_blocked_consumers |=
                error.kind == ErrorKind::Busy && start.elapsed() > SHORT_LOCK_TIMEOUT;
        }
        result
    }
}

/// Fails if one of the step's locks is held by a transaction that has outlasted the lock timeout.
/// Such a transaction is unlikely to end during the wait.
async fn refuse_to_queue(session: &mut Session, action: &Action, inbox: &Inbox) -> Result<()> {
    let timeout = lock_limits::short_timeout(inbox);
    let holders = blockers::find_holders(session, &locks(action, inbox), timeout).await?;
    if holders.is_empty() {
        return Ok(());
    }

    let message = format!(
        "a lock that this step needs is held by a transaction that has been open for longer than \
         the lock timeout of {} ms. inboxd did not wait, because consumers would queue behind it",
        timeout.as_millis()
    );
    Err(blockers::name(
        &holders,
        Error::new(ErrorKind::Busy, message),
    ))
}
