//! The rules by which a run is planned. They are listed on [`plan`].

use super::{Action, Conditions, Phase, Step, create, expire, freeze, guard};
use crate::service::{
    inbox::{Stage, StoredPolicy},
    inspect::{self, Adjustment, Defect, Inbox},
};

/// Decides what a run does with one inbox, by these rules.
///
/// 1. The bookkeeping in the stored policy is brought up to date, and a lost policy is restored
///    from its copy. A stored policy that cannot be parsed is left alone.
/// 2. A detached partition that has not expired, or is on hold, is attached again. A removal that
///    is no longer due is undone. During a pause, only unfinished removals are undone, and the plan
///    ends here, except for a filter that `inboxd repair` has asked for.
/// 3. inboxd's objects get the inbox's read privileges, row-level security and replica identity.
/// 4. Partitions cover today and the next `ahead` days without a gap. For UUIDv7 ids they also
///    reach back by `retention`, but a partition that was removed is never created again.
/// 5. Partitions and the guard are repaired. A damaged guard gets no other step. An intact guard is
///    reset after a restore, or if a clock or an insert was far in the future.
/// 6. The days that follow today without a gap are opened for inserts.
/// 7. A partition is removed if it has inboxd's comment and no hold, every run during
///    `removal_delay` found it expired, and the clocks of host and database agree. Its retention
///    counts from when it was closed to inserts, or from the end of its range if that is later.
/// 8. A minute after midnight, past days are closed to inserts and their keys added to the filter.
/// 9. Yesterday and tomorrow are frozen, if the server would vacuum them against wraparound.
/// 10. While an undo has pinned the inbox to one day, rules 4 and 6 to 9 do not apply.
pub(crate) fn plan(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let mut steps = Vec::new();
    // A pause may protect a replication that DDL would break. So bookkeeping waits for its end.
    let is_changed = |old: StoredPolicy| old.policy != inbox.stored.policy;
    if !conditions.is_paused || inbox.parent.stored_policy().is_none_or(is_changed) {
        steps.extend(store_policy(inbox));
    }
    steps.extend(reattach(inbox, conditions));
    if conditions.is_paused {
        if inbox
            .guard
            .as_ref()
            .is_some_and(|guard| guard.is_filter_requested && !guard.is_pinned)
        {
            steps.extend(guard::reset(inbox, conditions.now));
            steps.extend(guard::close(inbox, conditions.now));
        }
        return steps;
    }
    steps.extend(follow_privileges(inbox));
    let (repair, is_pinned) = (repair_guard(inbox), inbox.is_pinned());
    if !is_pinned {
        steps.extend(create::create(inbox, conditions));
        if repair.is_none() {
            steps.extend(guard::reset(inbox, conditions.now));
            steps.extend(guard::open(inbox, &steps, conditions.now));
            steps.extend(guard::close(inbox, conditions.now));
        }
        steps.extend(expire::remove(inbox, conditions));
        steps.extend(freeze::freeze(inbox, conditions));
    }
    steps.extend(repair);
    steps.extend(repair_days(inbox));
    steps.extend(adjust_days(inbox));
    steps.sort_by_key(|step| step.phase);
    steps
}

pub(crate) fn store_policy(inbox: &Inbox) -> Option<Step> {
    let reason = match inbox.parent.stored_policy() {
        _ if inbox.is_policy_stored() || inbox.parent.has_unreadable_policy() => return None,
        Some(old) if old.table != inbox.stored.table => {
            format!("the inbox was renamed from {}", old.table)
        }
        Some(old) if old.policy != inbox.stored.policy => {
            inbox.policy().differences_from(&old.policy)?
        }
        Some(old) if old.key != inbox.stored.key => "a column of its key was renamed".into(),
        Some(old) if old.logins != inbox.stored.logins => "a login role has changed".into(),
        Some(old) if old.removed_until != inbox.stored.removed_until => {
            "record the removed days, so that they are not created again".into()
        }
        Some(_) => "the stored policy was edited by hand".into(),
        None => "the table had no stored policy".into(),
    };
    Some(Step::new(
        inbox,
        Phase::Configure,
        Action::StorePolicy,
        reason,
    ))
}

fn repair_guard(inbox: &Inbox) -> Option<Step> {
    let reason = inbox.guard_defects().next()?.to_string();
    Some(Step::new(
        inbox,
        Phase::RepairGuard,
        Action::RepairGuard,
        reason,
    ))
}

/// Plans to restore missing truncate triggers, `ctid` triggers and unique indexes of partitions.
fn repair_days(inbox: &Inbox) -> Vec<Step> {
    let mut steps = Vec::new();
    for defect in &inbox.defects {
        let step = |phase, action| Step::new(inbox, phase, action, defect.to_string());
        match defect {
            Defect::MissingChangeTrigger(_) => {
                steps.push(step(Phase::Configure, Action::RepairChangeTrigger))
            }
            Defect::MissingCtidCheck => steps.push(step(Phase::Adjust, Action::RepairCtidCheck)),
            Defect::MissingKey { tables, .. } => {
                let ours = inbox
                    .attached()
                    .filter(|day| day.marker.is_some() && tables.contains(&day.name));
                steps.extend(
                    ours.map(|day| step(Phase::RestoreKey, Action::RestoreKey(day.into()))),
                );
            }
            _ => {}
        }
    }
    steps
}

/// Plans row-level security and replica identity changes, as one independent step per table.
fn adjust_days(inbox: &Inbox) -> Vec<Step> {
    let step = |Adjustment {
                    table,
                    row_security,
                    ..
                }| {
        let reason = match row_security {
            Some(_) => "it needs the same row-level security as the inbox",
            None if table == *inbox.name() => "its subscribers need replica identity full",
            None => "it needs the same replica identity as the inbox",
        };
        Step::new(inbox, Phase::Adjust, Action::Adjust { table }, reason)
    };
    inspect::adjustments(&inbox.parent)
        .into_iter()
        .map(step)
        .collect()
}

fn follow_privileges(inbox: &Inbox) -> Option<Step> {
    let table = &inbox.parent;
    let is_wrong = !inspect::relations_with_wrong_privileges(table).is_empty()
        || !inspect::functions_with_wrong_privileges(table).is_empty();
    let reason = "copy the inbox's read privileges to its partitions, and revoke all others";
    is_wrong.then(|| Step::new(inbox, Phase::Configure, Action::SetPrivileges, reason))
}

/// Plans to re-attach the partitions that were detached but are still needed.
fn reattach(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let mut steps = Vec::new();
    for partition in &inbox.partitions {
        let Some(reason) = expire::reason_to_attach(partition, inbox, conditions) else {
            continue;
        };
        let step = |action| Step::new(inbox, Phase::Provide, action, reason);
        if matches!(partition.stage, Stage::Detaching(_)) {
            steps.push(step(Action::Finalize(partition.into())));
        }
        steps.push(step(Action::Attach(partition.into())));
    }
    steps
}
