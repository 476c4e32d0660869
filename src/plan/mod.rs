//! The plan of a run: a pure function of what was observed. The rules are on [`plan`].

mod create;
mod expire;
mod forecast;
mod guard;
mod repair;
mod step;
#[cfg(test)]
mod tests;

use chrono::{DateTime, Utc};

pub(crate) use self::{
    expire::{expiry, removal_at, removed_until},
    forecast::{MAX_FORECAST_DAYS, forecast},
    repair::store_policy,
    step::{Action, Phase, Step, Target},
};
use crate::inbox::{Inbox, StoredPolicy};

/// What a plan depends on besides the inbox.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// The database's clock.
    pub(crate) now: DateTime<Utc>,
    pub(crate) clocks_agree: bool,
    pub(crate) is_paused: bool,
    /// The days to create in advance, for this plan alone.
    pub(crate) ahead: Option<u16>,
}

impl Conditions {
    pub(crate) fn at(now: DateTime<Utc>) -> Self {
        Self {
            now,
            clocks_agree: true,
            is_paused: false,
            ahead: None,
        }
    }
}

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
///    it expired, no replica would keep it, and the clocks agree. Its retention counts from its
///    closing, or from its end if that is later.
/// 8. A minute after midnight the past days are closed and added to the filter.
pub(crate) fn plan(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let mut steps = Vec::new();
    // Any DDL during a pause can break the replication for which it was made.
    let is_changed = |old: StoredPolicy| old.policy != inbox.stored.policy;
    if !conditions.is_paused || inbox.table.stored_policy().is_none_or(is_changed) {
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
