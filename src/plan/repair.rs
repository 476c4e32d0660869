//! The steps that follow a change by a person: new settings, a grant, a detach, any damage.

use super::{Action, Conditions, Phase, Step, expire::reason_to_attach};
use crate::{
    inbox::{Policy, Stage},
    inspect::{Adjustment, Defect, Inbox},
};

pub(crate) fn store_policy(inbox: &Inbox) -> Option<Step> {
    let reason = match inbox.parent.stored_policy() {
        _ if inbox.is_policy_stored() || inbox.parent.has_unreadable_policy() => return None,
        Some(old) if old.table != inbox.stored.table => {
            format!("it was renamed from {}", old.table)
        }
        Some(old) if old.policy != inbox.stored.policy => changes(&old.policy, inbox.policy()),
        Some(old) if old.key != inbox.stored.key => "a column of its key was renamed".into(),
        Some(old) if old.logins != inbox.stored.logins => "a consumer can log in".into(),
        Some(old) if old.removed_until != inbox.stored.removed_until => {
            "it records the days that were removed, so that they are not created again".into()
        }
        Some(_) => "an older inboxd has stored it".into(),
        None => "the table had none".into(),
    };
    Some(Step::new(
        inbox,
        Phase::Configure,
        Action::StorePolicy,
        reason,
    ))
}

/// `retention changes from "30days" to "7days"`
fn changes(old: &Policy, new: &Policy) -> String {
    let (old, new) = (serde_json::json!(old), serde_json::json!(new));
    let changed = new
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, new)| old[key] != **new);
    let texts = changed.map(|(key, new)| format!("{key} changes from {} to {new}", old[key]));
    texts.collect::<Vec<_>>().join(", ")
}

pub(super) fn guard(inbox: &Inbox) -> Option<Step> {
    let reason = inbox.guard_defects().next()?.to_string();
    Some(Step::new(
        inbox,
        Phase::RepairGuard,
        Action::RepairGuard,
        reason,
    ))
}

/// Restores the change triggers, the check for `ctid`, and the keys of our days.
pub(super) fn days(inbox: &Inbox) -> Vec<Step> {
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

/// Each table has a step of its own, so that one which is busy does not hold up the others.
pub(super) fn adjust_days(inbox: &Inbox) -> Vec<Step> {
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
    inbox.parent.adjustments().into_iter().map(step).collect()
}

pub(super) fn follow_privileges(inbox: &Inbox) -> Option<Step> {
    let table = &inbox.parent;
    let is_wrong = !table.relations_with_wrong_privileges().is_empty()
        || table.functions_with_wrong_privileges().next().is_some();
    let reason = "its objects are read by its readers, and written by its owner alone";
    is_wrong.then(|| Step::new(inbox, Phase::Configure, Action::SetPrivileges, reason))
}

/// Attaches the partitions that were detached although they should stay.
pub(super) fn reattach(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let mut steps = Vec::new();
    for partition in &inbox.partitions {
        let Some(reason) = reason_to_attach(partition, inbox, conditions) else {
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
