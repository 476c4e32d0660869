//! Decides when days are opened for inserts, when they are closed, and when the guard is reset.

use std::collections::BTreeSet;

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Phase, Step};
use crate::service::{
    format,
    inbox::{BYPASSED, Day, Range},
    inspect::Inbox,
};

/// How long after midnight UTC a run may close the previous day to inserts.
const CLOSE_AFTER: TimeDelta = TimeDelta::minutes(1);

/// Plans to let inserts use the attached partitions, including those that `earlier` steps add.
pub(super) fn open(inbox: &Inbox, earlier: &[Step], now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let is_open = |range: &Range| !range.ends_by(guard.closed_before.start());
    let added = earlier.iter().filter_map(Step::target).map(|day| day.range);
    let adds_day = added.clone().any(|range| is_open(&range));
    let ranges = inbox.attached().map(|day| day.range).chain(added);
    let attached = BTreeSet::from_iter(ranges.filter(is_open).flat_map(Range::days));
    let days = guard.days_to_open(&attached, Day::containing(now));
    let reason = format!(
        "inserts can use the partitions until {}",
        format::date(days.last_day.start())
    );
    // Also due if a dropped partition could not be recreated: inserts must then stop short of it.
    let is_due = adds_day || days != guard.open || !attached.is_subset(&guard.known_days);
    is_due.then(|| Step::new(inbox, Phase::Open, Action::Open(days), reason))
}

/// Plans a reset after a clock jump, a restore or unchecked inserts. The guard then searches all
/// partitions until it has a new filter.
pub(super) fn reset(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let (guard, objects) = (inbox.guard.as_ref()?, inbox.parent.objects.as_ref()?);
    let today = Day::containing(now);
    let step =
        |reopen, reason| Step::new(inbox, Phase::Close, Action::ResetGuard { reopen }, reason);
    // A clock that has gone back by one day does no harm. Reopen days only after a larger jump.
    if guard.open.first_open > today.plus(1)
        && inbox.attached().any(|day| day.range == today.into())
    {
        return Some(step(
            Some(today),
            "the clock has stepped back into closed days",
        ));
    }
    if objects.latest_day == Some(BYPASSED.into()) {
        return Some(step(None, "rows have bypassed the guard"));
    }
    let filter = guard.filter.as_ref()?;
    if filter.is_restored(&inbox.parent.partitions) {
        return Some(step(None, "the inbox was restored"));
    }
    let expected = today.plus(1).max(guard.open.first_open).number();
    (objects.latest_day? > filter.latest_day.max(expected)).then(|| {
        step(
            None,
            "a row was inserted into a future day, which slows down other inserts",
        )
    })
}

pub(super) fn close(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let until = guard.open.current(Day::containing(now - CLOSE_AFTER));
    let reason = "with the filter, inserts of new messages need not search past days";
    let is_due = inbox.filter().is_none_or(|filter| filter.until < until);
    is_due.then(|| Step::new(inbox, Phase::Close, Action::Close { until }, reason))
}
