//! When days are opened for inserts, when they are closed, and when the guard is reset.

use std::collections::BTreeSet;

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Phase, Step};
use crate::{
    format,
    inbox::{BYPASSED, Day, Range},
    inspect::Inbox,
};

/// The time after midnight at which the closing of a day can begin.
const CLOSE_AFTER: TimeDelta = TimeDelta::minutes(1);

/// Opens the days that are attached, or that the `earlier` steps attach.
pub(super) fn open(inbox: &Inbox, earlier: &[Step], now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let is_open = |range: &Range| !range.ends_by(guard.closed_before.start());
    let added = earlier.iter().filter_map(Step::target).map(|day| day.range);
    let adds_day = added.clone().any(|range| is_open(&range));
    let ranges = inbox.attached().map(|day| day.range).chain(added);
    let attached = BTreeSet::from_iter(ranges.filter(is_open).flat_map(Range::days));
    let days = guard.days_to_open(&attached, Day::containing(now));
    let reason = format!(
        "inserts can use them until {}",
        format::date(days.last_day.start())
    );
    // If a dropped day cannot be created again, this step lowers the last day.
    let is_due = adds_day || days != guard.open || !attached.is_subset(&guard.known_days);
    is_due.then(|| Step::new(inbox, Phase::Open, Action::Open(days), reason))
}

/// A guard that is exact but slow or out of step searches everywhere, until it has a new filter.
pub(super) fn reset(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let (guard, objects) = (inbox.guard.as_ref()?, inbox.parent.objects.as_ref()?);
    let today = Day::containing(now);
    let step = |reopen, reason| Step::new(inbox, Phase::Close, Action::Reset { reopen }, reason);
    // A clock that is a day behind does no harm, so the next day counts as today.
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
    if filter.is_restored(&inbox.parent) {
        return Some(step(None, "the inbox was restored"));
    }
    let expected = today.plus(1).max(guard.open.first_open).number();
    (objects.latest_day? > filter.latest_day.max(expected)).then(|| {
        step(
            None,
            "an insert was dated ahead, which slows down the others",
        )
    })
}

pub(super) fn close(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let until = guard.open.current(Day::containing(now - CLOSE_AFTER));
    let reason = "new messages need no search in earlier days";
    let is_due = inbox.filter().is_none_or(|filter| filter.until < until);
    is_due.then(|| Step::new(inbox, Phase::Close, Action::Filter { until }, reason))
}
