//! Plans the repairs: the steps that remove an inbox's defects, and make its partitions match the
//! parent.

use super::{Action, Phase, Step};
use crate::service::{
    inbox::{Defect, Inbox},
    inspect,
};

/// Plans to replace the functions of an older revision. A damaged guard is repaired first, because
/// the upgrade would keep its filter, and erase the evidence of the damage.
pub(super) fn upgrade(inbox: &Inbox) -> Option<Step> {
    let table = &inbox.parent;
    let is_outdated =
        inspect::has_outdated_guard(table) || !inspect::outdated_functions(table).is_empty();
    if !is_outdated || inbox.guard_defects().next().is_some() {
        return None;
    }
    let reason = "the inbox's functions are of an older revision, or have its former name";
    Some(Step::new(inbox, Phase::Upgrade, Action::Upgrade, reason))
}

/// Plans to install the guard again. That one step removes all of its defects.
pub(super) fn guard(inbox: &Inbox) -> Option<Step> {
    let reason = inbox.guard_defects().next()?.to_string();
    Some(Step::new(
        inbox,
        Phase::RepairGuard,
        Action::RepairGuard,
        reason,
    ))
}

/// Plans to restore missing truncate triggers, `ctid` triggers and unique indexes of partitions.
pub(super) fn triggers_and_keys(inbox: &Inbox) -> Vec<Step> {
    let mut steps = Vec::new();
    for defect in &inbox.defects {
        let step = |phase, action| Step::new(inbox, phase, action, defect.to_string());
        match defect {
            Defect::MissingChangeTrigger(_) => {
                steps.push(step(Phase::Configure, Action::RepairChangeTrigger));
            }
            Defect::MissingCtidCheck => steps.push(step(Phase::Adjust, Action::RepairCtidCheck)),
            Defect::MissingKey { tables, .. } => {
                for partition in inbox.attached() {
                    if partition.marker.is_some() && tables.contains(&partition.name) {
                        steps.push(step(
                            Phase::RestoreKey,
                            Action::RestoreKey(partition.into()),
                        ));
                    }
                }
            }
            // The other functions of this file, or an operator, repair the remaining defects.
            _ => {}
        }
    }
    steps
}

/// Plans row-level security and replica identity changes, as one independent step per table.
pub(super) fn properties(inbox: &Inbox) -> Vec<Step> {
    let mut steps = Vec::new();
    for adjustment in inspect::adjustments(&inbox.parent) {
        let reason = if adjustment.row_security.is_some() {
            "the partition needs the same row-level security setting as the inbox"
        } else if adjustment.table == *inbox.name() {
            "the inbox is published, and needs replica identity full so that subscribers can \
             identify updated and deleted rows"
        } else {
            "the partition needs the same replica identity as the inbox"
        };
        let action = Action::Adjust {
            table: adjustment.table,
        };
        steps.push(Step::new(inbox, Phase::Adjust, action, reason));
    }
    steps
}

/// Plans to give inboxd's objects the read privileges of the inbox, and no others.
pub(super) fn privileges(inbox: &Inbox) -> Option<Step> {
    let relations = inspect::relations_with_wrong_privileges(&inbox.parent);
    let functions = inspect::functions_with_wrong_privileges(&inbox.parent);
    if relations.is_empty() && functions.is_empty() {
        return None;
    }

    let reason = "copy the inbox's read privileges to its partitions, and revoke all other \
        privileges on them";
    Some(Step::new(
        inbox,
        Phase::Configure,
        Action::SetPrivileges,
        reason,
    ))
}

/// Plans the part of [`privileges`] that a pause must not delay.
pub(super) fn revocations(inbox: &Inbox) -> Option<Step> {
    let step = privileges(inbox).filter(|_| !inspect::former_readers(&inbox.parent).is_empty())?;
    let reason = "revoke the privileges of roles that may no longer read the partitions".into();
    Some(Step { reason, ..step })
}

#[cfg(test)]
mod tests {
    use crate::service::{fixtures::*, inbox::ReplicaIdentity};

    #[test]
    fn each_defect_that_a_run_can_remove_has_its_step() {
        cases! {
            given facts = Facts::guarded();
            check facts.plan();

            facts.function("guard").checksum.clear() => "repair the guard trigger";
            facts.partition(20).triggers.clear() => "repair the inboxd_change triggers";
            facts.function("check_ctid").checksum.clear() => "repair the ctid check triggers";
            facts.partition(20).unique_indexes.clear() => "restore the unique index of 20";
            { facts.partition(20).unique_indexes.clear(); facts.partition(20).comment = None }
                => "";
            facts.partition(20).grants.clear() => "set privileges";
            facts.function("guard").others_may_execute = true => "set privileges";
            facts.descendant(20).has_policies = true => "adjust 20";
            facts.partition(20).is_unlogged = true => "";
        }
    }

    #[test]
    fn an_adjustment_names_the_property() {
        cases! {
            given facts = Facts::guarded();
            check facts.steps()[0].reason;

            facts.descendant(20).has_policies = true
                => "the partition needs the same row-level security setting as the inbox";
            facts.descendant(20).replica_identity = ReplicaIdentity::Full
                => "the partition needs the same replica identity as the inbox";
            facts.publish()
                => "the inbox is published, and needs replica identity full so that \
                subscribers can identify updated and deleted rows";
        }
    }
}
