//! When past days are closed for inserts and enter the filter, and when they are opened again.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Phase, Step};
use crate::inbox::{Bound, Day, Inbox, Relation};

/// An hour after midnight, handlers that began before it have ended, as have small clock steps.
const CLOSE_AFTER: TimeDelta = TimeDelta::hours(1);

pub(super) fn reopen(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let missed = inbox
        .table
        .partitions
        .iter()
        .filter(|partition| guard.filter.misses(partition));
    let attached = missed.filter_map(Relation::range).map(|range| {
        (
            range.from,
            "the filter does not know a partition that was attached",
        )
    });
    let today = Bound::At(Day::containing(now).start());
    let clock = (Bound::At(now) < guard.first_open)
        .then_some((today, "the clock stepped back into a closed day"));
    let (from, reason) = attached.chain(clock).min()?;
    Some(Step::new(
        inbox,
        Phase::RepairGuard,
        Action::Reopen { from },
        reason,
    ))
}

pub(super) fn close(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let until = Day::containing(now - CLOSE_AFTER).start();
    let reason = "inserts can skip past partitions";
    (inbox.guard.as_ref()?.filter.until < Bound::At(until))
        .then(|| Step::new(inbox, Phase::Close, Action::Filter { until }, reason))
}
