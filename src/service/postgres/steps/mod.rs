//! Applies the steps of a plan. Each kind of step has a file with its SQL, the locks that it takes,
//! its retries and its event. ARCHITECTURE.md explains how to add one.

#![deny(clippy::wildcard_enum_match_arm)]

mod blocking;
mod properties;
mod record_attachments;
mod store_policy;
mod upgrade;
mod partitions {
    pub(super) mod analyze;
    pub(super) mod attach;
    pub(super) mod close;
    pub(super) mod create;
    pub(super) mod detach;
    pub(super) mod drop_or_keep;
    pub(super) mod freeze;
    pub(super) mod open;
    pub(super) mod remove_filter;
    pub(super) mod saved_rows;
}
mod repairs {
    pub(super) mod adjust;
    pub(super) mod count_doubled;
    pub(super) mod repair_guard;
    pub(super) mod repair_triggers;
    pub(super) mod reset_guard;
    pub(super) mod restore_key;
    pub(super) mod set_privileges;
}

use self::{
    partitions::{
        analyze, attach, close, create, detach, drop_or_keep, freeze, open, remove_filter,
        saved_rows,
    },
    repairs::{
        adjust, count_doubled, repair_guard, repair_triggers, reset_guard, restore_key,
        set_privileges,
    },
};
use super::{Session, retries};
use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::{self, Action},
};

pub(crate) use self::{
    blocking::can_block_consumers,
    partitions::saved_rows::describe_unsaved_rows,
    properties::{History, Properties},
    repairs::{
        count_doubled::doubled_messages_sql,
        repair_guard::{repair_guard_sql, require_room_for_filter},
        reset_guard::request_filter,
    },
};

/// The properties of a step: its retries, its possible blockers and its event.
pub(crate) fn properties(action: &Action, inbox: &Inbox) -> Properties {
    match action {
        Action::Upgrade => upgrade::PROPERTIES,
        Action::StorePolicy => store_policy::properties(inbox),
        Action::Create(_) => create::PROPERTIES,
        Action::Attach(target) => attach::properties(inbox, target),
        Action::RecordAttachments => record_attachments::PROPERTIES,
        Action::Open(_) => open::PROPERTIES,
        Action::Close { .. } => close::PROPERTIES,
        Action::RemoveFilter { .. } => remove_filter::PROPERTIES,
        Action::Detach(_) => detach::PROPERTIES,
        Action::Finalize(_) => detach::FINALIZE,
        Action::Drop(_) => drop_or_keep::DROP,
        Action::Keep(target) => drop_or_keep::properties_of_keep(inbox, target),
        Action::Freeze(_) => freeze::PROPERTIES,
        Action::Analyze(_) => analyze::PROPERTIES,
        Action::SaveHeldRows(target) => saved_rows::properties_of_begin(inbox, target),
        Action::RemoveHoldTrigger { .. } => saved_rows::PROPERTIES,
        Action::SetPrivileges => set_privileges::PROPERTIES,
        Action::Adjust { .. } => adjust::PROPERTIES,
        Action::RepairGuard => repair_guard::PROPERTIES,
        Action::ResetGuard { .. } => reset_guard::PROPERTIES,
        Action::RepairChangeTrigger | Action::RepairCtidCheck => repair_triggers::PROPERTIES,
        Action::RestoreKey(_) => restore_key::PROPERTIES,
        Action::CountDoubled => count_doubled::PROPERTIES,
    }
}

/// Applies one step, with the retries of its kind. A step that scans whole partitions is cancelled
/// if a migration waits for it, because inserts would queue behind that migration.
pub(crate) async fn apply(session: &mut Session, action: &Action, inbox: &Inbox) -> Result<()> {
    let properties = properties(action, inbox);
    let work = blocking::Limited {
        work: Work { action, inbox },
        action,
        inbox,
    };

    let session = if properties.reads_whole_partitions {
        &mut *session.yielding_to_migrations()
    } else {
        session
    };
    retries::while_busy(
        session,
        &work,
        &inbox.parent,
        properties.waits_for,
        properties.retries,
    )
    .await
}

/// Removes the triggers of all released holds, for a command after which no run may follow.
pub(crate) async fn remove_hold_triggers(session: &mut Session, inbox: &Inbox) -> Result<()> {
    for step in plan::remove_hold_triggers(inbox, &[]) {
        let result = apply(session, &step.action, inbox).await;
        result.map_err(|error| error.context(step))?;
    }
    Ok(())
}

struct Work<'a> {
    action: &'a Action,
    inbox: &'a Inbox,
}

impl retries::Attempt for Work<'_> {
    type Output = ();

    async fn attempt(&self, session: &mut Session) -> Result<()> {
        apply_once(session, self.action, self.inbox).await
    }
}

async fn apply_once(session: &mut Session, action: &Action, inbox: &Inbox) -> Result<()> {
    match action {
        Action::Upgrade => upgrade::apply(session, inbox).await,
        Action::StorePolicy => store_policy::apply(session, inbox).await,
        Action::Create(target) => create::apply(session, inbox, target).await,
        Action::Attach(target) => attach::apply(session, inbox, target).await,
        Action::RecordAttachments => record_attachments::apply(session, inbox).await,
        Action::Open(days) => open::apply(session, inbox, *days).await,
        Action::Close { until } => close::apply(session, inbox, *until).await,
        Action::RemoveFilter { table } => remove_filter::apply(session, inbox, table).await,
        Action::Detach(target) => detach::apply(session, inbox, target).await,
        Action::Finalize(target) => detach::finalize(session, inbox, target).await,
        Action::Drop(target) => drop_or_keep::drop_partition(session, inbox, target).await,
        Action::Keep(target) => drop_or_keep::keep_partition(session, inbox, target).await,
        Action::Freeze(target) => freeze::apply(session, inbox, target).await,
        Action::Analyze(target) => analyze::apply(session, inbox, target).await,
        Action::SaveHeldRows(target) => saved_rows::begin(session, inbox, target).await,
        Action::RemoveHoldTrigger { table } => {
            saved_rows::remove_trigger(session, inbox, table).await
        }
        Action::SetPrivileges => set_privileges::apply(session, inbox).await,
        Action::Adjust { table } => adjust::apply(session, inbox, table).await,
        Action::RepairGuard => repair_guard::apply(session, inbox).await,
        Action::ResetGuard { reopen } => reset_guard::apply(session, inbox, *reopen).await,
        Action::RepairChangeTrigger => {
            repair_triggers::restore_change_triggers(session, inbox).await
        }
        Action::RepairCtidCheck => repair_triggers::restore_ctid_check(session, inbox).await,
        Action::RestoreKey(target) => restore_key::apply(session, inbox, target).await,
        Action::CountDoubled => count_doubled::apply(session, inbox).await,
    }
}
