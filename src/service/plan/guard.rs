//! Decides when days are opened for inserts, when they are closed, and when the guard is reset.

use std::collections::BTreeSet;

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Phase, Step};
use crate::service::{
    format,
    inbox::{BYPASSED, Day, Inbox, Range},
};

/// How long after midnight UTC a run may close the previous day to inserts.
const CLOSE_AFTER: TimeDelta = TimeDelta::minutes(1);

/// Plans to let inserts use the attached partitions, including those that `earlier` steps add.
pub(super) fn open(inbox: &Inbox, earlier: &[Step], now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let is_open = |range: &Range| !range.ends_by(guard.closed_before.start());

    let added: Vec<Range> = earlier
        .iter()
        .filter_map(Step::target)
        .map(|target| target.range)
        .filter(is_open)
        .collect();
    let attached: BTreeSet<Day> = inbox
        .attached()
        .map(|partition| partition.range)
        .filter(is_open)
        .chain(added.iter().copied())
        .flat_map(Range::days)
        .collect();

    // The days also differ if a dropped partition could not be recreated. Inserts must then stop
    // short of it.
    let days = guard.days_to_open(&attached, Day::containing(now));
    if added.is_empty() && days == guard.open && attached.is_subset(&guard.known_days) {
        return None;
    }

    let last_day = format::date(days.last_day.start());
    let reason = format!("inserts can use the partitions until {last_day}");
    Some(Step::new(inbox, Phase::Open, Action::Open(days), reason))
}

/// Plans a reset after a clock jump, a restore or unchecked inserts. The guard then searches all
/// partitions until it has a new filter.
pub(super) fn reset(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let objects = inbox.parent.objects.as_ref()?;
    let today = Day::containing(now);
    let tomorrow = today.plus(1);
    let step =
        |reopen, reason| Step::new(inbox, Phase::Close, Action::ResetGuard { reopen }, reason);

    // A clock that has gone back by one day does no harm. Reopen days only after a larger jump.
    let has_today = inbox.attached().any(|day| day.range == today.into());
    if guard.open.first_open > tomorrow && has_today {
        let reason = "the clock has stepped back into closed days";
        return Some(step(Some(today), reason));
    }

    if objects.latest_day == Some(BYPASSED.into()) {
        return Some(step(None, "rows have bypassed the guard"));
    }

    let filter = guard.filter.as_ref()?;
    if filter.is_restored(&inbox.parent.partitions) {
        return Some(step(None, "the inbox was restored"));
    }

    let latest_day = objects.latest_day?;
    let latest_expected = tomorrow.max(guard.open.first_open).number();
    if latest_day > latest_expected && latest_day > filter.latest_day {
        let reason = "a row was inserted into a future day, which slows down other inserts";
        return Some(step(None, reason));
    }
    None
}

/// Plans to close the past days and to build their filter, unless the filter already has them.
pub(super) fn close(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let until = guard.open.current(Day::containing(now - CLOSE_AFTER));
    if inbox.filter().is_some_and(|filter| filter.until >= until) {
        return None;
    }

    let reason = "with the filter, inserts of new messages need not search past days";
    Some(Step::new(
        inbox,
        Phase::Close,
        Action::Close { until },
        reason,
    ))
}
