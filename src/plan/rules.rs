//! The rules by which a run is planned. They are listed on [`plan`].

use super::{Conditions, Step, create, expire, guard, repair};
use crate::{inbox::StoredPolicy, inspect::Inbox};

/// Decides what a run does with one inbox, by these rules.
///
/// 1. A changed policy is stored. One that cannot be read is left alone.
/// 2. A detached partition that is retained or held is attached again. A removal that is no longer
///    due is undone. During a pause, only the removals that have begun are undone. The plan then
///    ends here, except for the filter that `inboxd repair` has asked for.
/// 3. Our objects follow the privileges, row-level security and replica identity of the inbox.
/// 4. The time from today to `ahead` days after it has partitions without a gap. For UUIDv7 ids it
///    begins `retention` ago, but a day that was removed is never created again.
/// 5. Our days and the guard are repaired. A damaged guard is not changed in any other way. It is
///    reset if a clock or an insert was far ahead, and after a restore.
/// 6. The days that follow today without a gap are opened for inserts.
/// 7. A partition is removed if it has our marker and no hold, every run for `removal_delay` found
///    it expired, and the clocks agree. Its retention counts from its
///    closing, or from its end if that is later.
/// 8. A minute after midnight the past days are closed and added to the filter.
pub(crate) fn plan(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let mut steps = Vec::new();
    // Any DDL during a pause can break the replication for which it was made.
    let is_changed = |old: StoredPolicy| old.policy != inbox.stored.policy;
    if !conditions.is_paused || inbox.parent.stored_policy().is_none_or(is_changed) {
        steps.extend(repair::store_policy(inbox));
    }
    steps.extend(repair::reattach(inbox, conditions));
    if conditions.is_paused {
        if inbox
            .guard
            .as_ref()
            .is_some_and(|guard| guard.is_filter_requested)
        {
            steps.extend(guard::reset(inbox, conditions.now));
            steps.extend(guard::close(inbox, conditions.now));
        }
        return steps;
    }
    steps.extend(repair::follow_privileges(inbox));
    steps.extend(create::create(inbox, conditions));
    if let Some(repair) = repair::guard(inbox) {
        steps.push(repair);
    } else {
        steps.extend(guard::reset(inbox, conditions.now));
        steps.extend(guard::open(inbox, &steps, conditions.now));
        steps.extend(guard::close(inbox, conditions.now));
    }
    steps.extend(repair::days(inbox));
    steps.extend(repair::adjust_days(inbox));
    steps.extend(expire::remove(inbox, conditions));
    steps.sort_by_key(|step| step.phase);
    steps
}
