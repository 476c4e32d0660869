//! The rules by which a run is planned. They are listed on [`plan`].

use super::{
    Action, Conditions, Phase, Step, analyze, count, create, expire, freeze, guard, repair,
    saved_rows,
};
use crate::service::inbox::{GuardState, Inbox, Stage};

/// Decides what a run does with one inbox, by these rules.
///
/// 1. Intact functions of an older revision are replaced. The bookkeeping in the stored policy is
///    brought up to date, and a lost policy is restored from its copy. A stored policy that cannot
///    be parsed is left alone.
/// 2. A detached partition that has not expired, or is on hold, is attached again. A removal that
///    is no longer due is undone. During a pause, only unfinished removals are undone, and the plan
///    ends here, except for revokes, a filter that `inboxd repair` has asked for, and rule 11.
/// 3. inboxd's objects get the inbox's read privileges, row-level security and replica identity.
/// 4. Partitions cover today and the next `ahead` days without a gap. For UUIDv7 ids they also
///    reach back by `retention`, but a partition that was removed is never created again.
/// 5. Partitions and the guard are repaired. A damaged guard gets no other step. An intact guard is
///    reset after a restore, or if a clock or an insert was far in the future. A table that
///    somebody has attached is recorded if it is empty, and damages the guard if it has rows.
/// 6. The partitions that follow today without a gap are opened for inserts.
/// 7. A partition is removed if it has inboxd's comment and no hold, every run during
///    `removal_delay` found it expired, and the clocks of host and database agree. Its retention
///    counts from when it was closed to inserts, or from the end of its range if that is later.
///    Where the configuration keeps more than the stored policy, the configuration applies.
///    No detach begins while a foreign key references the partition. One that somebody has renamed
///    or moved to another schema is detached, but never dropped.
/// 8. A minute after midnight, past partitions are closed to inserts and their keys added to the
///    filter. A step adds a limited number of keys, and is due until the filter covers all closed
///    partitions. The filter that it replaces is removed. `run/standbys.rs` can postpone all
///    removals.
/// 9. Yesterday and tomorrow are frozen, if the server would vacuum them against wraparound.
///    Today is analysed once it has outgrown statistics that say it is almost empty.
/// 10. While an undo has pinned the inbox to one partition, rules 4 and 6 to 9 do not apply.
/// 11. After a deduplication gap or the restore of a dump, the doubled messages are counted once no
///     further one can be doubled.
/// 12. The rows that leave a held partition are saved in a table until the release. That table is
///     dropped or kept together with the partition.
pub(crate) fn plan(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    if conditions.is_paused {
        return plan_during_pause(inbox, conditions);
    }

    let mut steps = Vec::new();
    steps.extend(repair::upgrade(inbox));
    steps.extend(store_policy(inbox));
    steps.extend(reattach(inbox, conditions));
    steps.extend(repair::privileges(inbox));
    steps.extend(guard::record_attachments(inbox));

    if !inbox.is_pinned() {
        steps.extend(create::create(inbox, conditions));
        let is_guard_intact = inbox.guard_defects().next().is_none();
        if is_guard_intact {
            steps.extend(guard::reset(inbox, conditions.now));
            // This must follow `reattach` and `create`, because it opens the partitions that they
            // add.
            steps.extend(guard::open(inbox, &steps, conditions.now));
            steps.extend(guard::close(inbox, conditions.now));
            steps.extend(guard::remove_old_filters(inbox));
        }
        steps.extend(analyze::analyze(inbox, conditions.now));
        steps.extend(expire::remove(inbox, conditions));
        steps.extend(freeze::freeze(inbox, conditions));
    }

    steps.extend(repair::guard(inbox));
    steps.extend(repair::triggers_and_keys(inbox));
    steps.extend(repair::properties(inbox));
    steps.extend(saved_rows::save_held_rows(inbox));
    steps.extend(saved_rows::remove_hold_triggers(inbox, &steps));
    steps.extend(count::count_doubled(inbox, conditions.now));

    // The sort is stable, so a reset stays before the closing, and a detach before its drop.
    steps.sort_by_key(|step| step.phase);
    steps
}

/// Plans as little as possible, because a pause may protect a replication that any DDL would break,
/// even a new comment. Only these steps remain:
///
/// 1. Storing a policy that was lost or changed.
/// 2. Undoing an unfinished removal.
/// 3. Building a filter that an operator has asked for, and removing those that its steps replace.
/// 4. Counting doubled messages, if the filter is complete or an operator has asked for one.
/// 5. Revoking the privileges of former readers.
fn plan_during_pause(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let mut steps = Vec::new();

    // Mere bookkeeping waits for the end of the pause.
    let stored = inbox.parent.stored_policy();
    let is_policy_lost_or_changed = stored.is_none_or(|stored| stored.policy != *inbox.policy());
    if is_policy_lost_or_changed {
        steps.extend(store_policy(inbox));
    }
    steps.extend(repair::revocations(inbox));
    steps.extend(reattach(inbox, conditions));

    if let Some(state) = &inbox.guard
        && state.is_filter_requested
        && !state.is_pinned
        && inbox.guard_defects().next().is_none()
    {
        steps.extend(guard::reset(inbox, conditions.now));
        steps.extend(guard::close(inbox, conditions.now));
        steps.extend(guard::remove_old_filters(inbox));
    }
    // Without a complete filter, the count has to store in a comment whom it waits for.
    let may_count = |state: &GuardState| state.has_complete_filter() || state.is_filter_requested;
    if inbox.guard.as_ref().is_some_and(may_count) {
        steps.extend(count::count_doubled(inbox, conditions.now));
    }
    steps
}

/// Plans to write the column comment, if it differs from what the inbox should have stored.
pub(crate) fn store_policy(inbox: &Inbox) -> Option<Step> {
    if inbox.is_policy_stored() || inbox.parent.has_unreadable_policy() {
        return None;
    }

    let reason = match inbox.parent.stored_policy() {
        Some(old) if old.table != inbox.stored.table => {
            format!("the inbox was renamed from {}", old.table)
        }
        Some(old) if old.policy != inbox.stored.policy => {
            inbox.policy().differences_from(&old.policy)?
        }
        Some(old) if old.key != inbox.stored.key => {
            "a column of the message key was renamed".into()
        }
        Some(old) if old.logins != inbox.stored.logins => {
            "record the login role of each consumer role".into()
        }
        Some(old) if old.removed_until != inbox.stored.removed_until => {
            "record which partitions were removed, so that they are not created again".into()
        }
        Some(old) if old.version != inbox.stored.version => {
            "the policy was stored by an earlier version of inboxd".into()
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

/// Plans to re-attach the partitions that were detached but are still needed.
fn reattach(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let mut steps = Vec::new();
    for partition in &inbox.partitions {
        let Some(reason) = expire::reason_to_attach(partition, inbox, conditions) else {
            continue;
        };

        let step = |action| Step::new(inbox, Phase::Provide, action, reason);
        // PostgreSQL cannot cancel a pending detach, so it is completed before the attach.
        if matches!(partition.stage, Stage::Detaching(_)) {
            steps.push(step(Action::Finalize(partition.into())));
        }
        steps.push(step(Action::Attach(partition.into())));
    }
    steps
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::service::{
        fixtures::*,
        inbox::{BYPASSED, Bound},
    };

    #[test]
    fn a_healthy_inbox_needs_no_step() {
        assert_eq!(Facts::guarded().plan(), "");
        assert_eq!(Facts::by_message_id().plan(), "");
    }

    #[test]
    fn the_policy_is_stored_again_if_its_comment_is_out_of_date() {
        let reformatted = stored_policy().to_comment(None).replace(",\"", ", \"");
        cases! {
            given facts = Facts::by_message_id();
            check facts.reasons();

            facts.table.policy_comment = None => "the table had no stored policy";
            facts.table.name = name("renamed")
                => "the inbox's functions are of an older revision, or have its former name, \
                    the inbox was renamed from public.inbox";
            facts.change_policy(|stored| stored.key = vec![id("old")])
                => "a column of the message key was renamed";
            facts.role("billing").name = id("invoices") =>
                "record the login role of each consumer role";
            facts.table.policy_comment = Some(reformatted) => "";
        }

        let mut inbox = Facts::by_message_id().inbox();
        inbox.stored.removed_until = Bound::At(at(18, 0));
        let step = store_policy(&inbox).unwrap();
        assert!(step.reason.starts_with("record which partitions"));
    }

    #[test]
    fn a_policy_that_cannot_be_read_is_left_alone_and_removes_nothing() {
        let mut facts = Facts::guarded();
        facts.change_policy(|stored| stored.policy.removal_delay = Duration::ZERO);
        assert_eq!(facts.plan(), "detach 18, drop 18");

        facts.change_policy(|stored| stored.version += 1);
        assert_eq!(
            facts.plan(),
            "create 25, create 26, create 27, create 28, create 29, open the upcoming partitions"
        );
    }

    #[test]
    fn a_partition_that_was_detached_by_hand_comes_back_while_it_is_needed() {
        cases! {
            given facts = Facts::by_message_id();
            check facts.plan();

            facts.detach(20) => "attach 20";
            facts.partition(20).is_detach_pending = true => "finalize the detach of 20, attach 20";
            facts.detach(18) => "";
            facts.partition(18).is_detach_pending = true => "finalize the detach of 18";
            { facts.detach(18); facts.hold(18) } => "attach 18, save the rows that leave 18";
            { facts.detach(20); facts.partition(20).comment = None } => "";
        }
    }

    #[test]
    fn a_pause_leaves_only_what_an_operator_has_asked_for_and_unfinished_removals() {
        let paused = Facts::guarded().with(|facts| {
            facts.conditions.now = at(23, 12);
            facts.conditions.is_paused = true;
        });
        cases! {
            given facts = paused.clone();
            check facts.plan();

            unchanged() => "";
            facts.detach(20) => "";
            facts.trigger("inboxd_guard").is_enabled = false => "";
            facts.role("billing").name = id("invoices") => "";
            facts.partition(20).grants.clear() => "";
            facts.partition(20).grants.push(grant("analyst", "SELECT")) => "set privileges";
            facts.table.policy_comment = None => "store the policy";
            { facts.detach(18); facts.row(18).is_removing = true } => "attach 18";
            facts.change_guard(|state| state.is_filter_requested = true)
                => "build the duplicate filter";
            {
                facts.change_guard(|state| state.is_filter_requested = true);
                facts.objects().latest_day = Some(BYPASSED.into());
                facts.change_guard(|state| state.filter = None);
            } => "reset the guard trigger, build the duplicate filter, remove the old duplicate \
                filter days.inbox_filter_1";
            {
                facts.change_guard(|state| state.is_filter_requested = true);
                facts.filter_table().triggers.clear();
            } => "";
            {
                facts.change_guard(|state| state.is_filter_requested = true);
                facts.change_guard(|state| state.is_pinned = true);
            } => "";
        }
    }

    #[test]
    fn a_count_during_a_pause_needs_a_complete_filter_or_the_request_for_one() {
        let mut due = Facts::guarded().inbox();
        due.doubled.is_count_due = true;
        let is_count = |step: &Step| step.phase == Phase::Count;
        cases! {
            given state = due.guard.clone().unwrap();
            check {
                due.guard = Some(state);
                plan_during_pause(&due, Conditions::at(at(22, 12))).iter().any(is_count)
            };

            unchanged() => true;
            state.filter = None => false;
            { state.filter = None; state.is_filter_requested = true } => true;
        }
    }

    #[test]
    fn the_most_urgent_steps_come_first_and_a_pinned_inbox_is_only_repaired() {
        let next_day = Facts::guarded().with(|facts| {
            facts.change_policy(|stored| stored.policy.removal_delay = Duration::ZERO);
            facts.drop_partition(18);
            facts.conditions.now = at(23, 12);
            facts.partition(22).unique_indexes.clear();
        });
        cases! {
            given facts = next_day.clone();
            check facts.plan();

            unchanged() => "create 25, restore the unique index of 22, open the upcoming \
                partitions, detach 19, drop 19, build the duplicate filter";
            facts.change_guard(|state| state.is_pinned = true) => "restore the unique index of 22";
        }
    }
}
