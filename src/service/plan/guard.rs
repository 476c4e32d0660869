//! Decides when partitions are opened for inserts, when they are closed, and when the guard is
//! reset.

use std::collections::BTreeSet;

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Phase, Step};
use crate::service::{
    format,
    inbox::{BYPASSED, Day, Inbox, NewAttachments, Range},
};

/// How long after midnight UTC a run may close the previous day to inserts.
pub(super) const CLOSE_AFTER: TimeDelta = TimeDelta::minutes(1);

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
    let is_guard_up_to_date = days == guard.open && attached.is_subset(&guard.known_days);
    if added.is_empty() && is_guard_up_to_date {
        return None;
    }

    let last_day = format::date(days.last_day.start(), now);
    let reason = format!("allow inserts to use the partitions up to and including {last_day}");
    Some(Step::new(inbox, Phase::Open, Action::Open(days), reason))
}

/// Plans to record the harmless attachments, before their tables get rows.
pub(super) fn record_attachments(inbox: &Inbox) -> Option<Step> {
    let table = &inbox.parent;
    if NewAttachments::of(table).harmless.is_empty() || !table.can_record_attachments() {
        return None;
    }

    let reason = "these tables have no rows that bypassed the guard trigger";
    let action = Action::RecordAttachments;
    Some(Step::new(inbox, Phase::Configure, action, reason))
}

/// Plans a reset after a clock jump, a restore, unchecked inserts, or an insert into a future day.
/// The guard then searches all partitions until it has a new filter.
pub(super) fn reset(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let objects = inbox.parent.objects.as_ref()?;
    let today = Day::containing(now);
    let tomorrow = today.plus(1);
    let step = |reopen, reason| {
        let action = Action::ResetGuard { reopen };
        Step::new(inbox, Phase::Close, action, reason)
    };

    // A clock that has gone back by one day does no harm. Reopen days only after a larger jump.
    let has_today = inbox
        .attached()
        .any(|partition| partition.range == today.into());
    if guard.open.first_open > tomorrow && has_today {
        let reason = "the database's clock has gone back to a day whose partition no longer \
            accepts new rows";
        return Some(step(Some(today), reason));
    }

    let reason = reason_to_distrust_filter(inbox, objects.latest_day, tomorrow)?;
    let no_day_to_reopen = None;
    Some(step(no_day_to_reopen, reason))
}

/// Why the guard must stop relying on its filter and its sequence. `None` if both are sound.
/// `latest_day` is the value of the sequence.
fn reason_to_distrust_filter(
    inbox: &Inbox,
    latest_day: Option<i64>,
    tomorrow: Day,
) -> Option<&'static str> {
    let guard = inbox.guard.as_ref()?;
    if latest_day == Some(BYPASSED.into()) {
        return Some("rows have bypassed the guard trigger's check for duplicates");
    }

    let filter = guard.filter.as_ref()?;
    if filter.is_restored(&inbox.parent.table_version) {
        return Some(
            "the duplicate filter was built before the inbox was restored, and must be \
             rebuilt for the restored partitions",
        );
    }

    // A future day that the filter has recorded has had its reset, and must not cause another.
    let latest_expected = tomorrow.max(guard.open.first_open).number();
    let has_new_future_day =
        latest_day.is_some_and(|latest| latest > latest_expected.max(filter.latest_day));
    has_new_future_day.then_some(
        "a row was inserted into the partition of a future day, which slows down other inserts",
    )
}

/// Plans to close the past partitions and to build their filter, unless the filter already has
/// them.
pub(super) fn close(inbox: &Inbox, now: DateTime<Utc>) -> Option<Step> {
    let guard = inbox.guard.as_ref()?;
    let until = guard.open.current(Day::containing(now - CLOSE_AFTER));
    if inbox.filter().is_some_and(|filter| filter.until >= until) {
        return None;
    }

    let reason = "the filter lets inserts of new messages skip the search of past partitions";
    let action = Action::Close { until };
    Some(Step::new(inbox, Phase::Close, action, reason))
}

/// Plans to drop the filter tables that the guard no longer uses.
pub(super) fn remove_old_filters(inbox: &Inbox) -> Vec<Step> {
    let Some(guard) = &inbox.guard else {
        return Vec::new();
    };
    inbox
        .parent
        .old_filters(guard)
        .map(|filter| {
            let table = filter.name.clone();
            let reason = "the guard trigger no longer uses this table";
            Step::new(
                inbox,
                Phase::RemoveFilter,
                Action::RemoveFilter { table },
                reason,
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    /// The first and the last day that the plan opens. `None` if it opens none.
    fn opened(facts: &Facts) -> Option<[Day; 2]> {
        match open(&facts.inbox(), &[], facts.conditions.now)?.action {
            Action::Open(days) => Some([days.first_open, days.last_day]),
            other => panic!("{other:?}"),
        }
    }

    fn planned_reset(facts: &Facts) -> Option<Action> {
        reset(&facts.inbox(), facts.conditions.now).map(|step| step.action)
    }

    #[test]
    fn the_unbroken_series_of_days_around_today_is_opened() {
        cases! {
            given facts = Facts::guarded();
            check opened(&facts);

            unchanged() => None;
            facts.conditions.now = at(24, 0) => None;
            facts.table.partition_relations.push(partition(25)) => Some([day(22), day(25)]);
            facts.table.partition_relations.push(partition(26)) => Some([day(22), day(24)]);
            facts.drop_partition(24) => Some([day(22), day(23)]);
            { facts.drop_partition(23); facts.conditions.now = at(24, 0) }
                => Some([day(24), day(24)]);
            // Inserts must fail rather than go to a partition that knows nothing of today's
            // messages.
            facts.detach(22) => None;
        }
    }

    #[test]
    fn an_open_partition_that_is_created_again_is_opened_again() {
        let facts = Facts::guarded().with(|facts| facts.drop_partition(23));
        assert_eq!(facts.plan(), "create 23, open the upcoming partitions");
    }

    #[test]
    fn the_guard_is_reset_if_its_filter_or_its_sequence_has_gone_out_of_use() {
        let plain = Some(Action::ResetGuard { reopen: None });
        let insert_into = |facts: &mut Facts, number| {
            facts.objects().latest_day = Some(day(number).number());
        };
        cases! {
            given facts = Facts::guarded();
            check planned_reset(&facts);

            unchanged() => None;
            facts.restore() => plain;
            facts.objects().latest_day = Some(BYPASSED.into()) => plain;
            insert_into(&mut facts, 23) => None;
            insert_into(&mut facts, 24) => plain;
            {
                insert_into(&mut facts, 24);
                facts.change_guard(|state| {
                    state.filter.as_mut().unwrap().latest_day = day(24).number();
                });
            } => None;

            facts.conditions.now = at(21, 0) => None;
            facts.conditions.now = at(20, 0) => Some(Action::ResetGuard { reopen: Some(day(20)) });
            facts.conditions.now = at(10, 0) => None;
        }
    }

    #[test]
    fn an_attached_table_is_recorded_if_it_is_empty_and_needs_a_repair_if_it_has_rows() {
        cases! {
            given facts = Facts::guarded();
            check facts.plan();

            facts.attach(21).is_empty = true => "record the attached tables";
            facts.attach(23) => "repair the guard trigger";
            { facts.attach(21).is_empty = true; facts.conditions.is_paused = true } => "";
        }
    }

    #[test]
    fn past_partitions_are_closed_but_never_the_last_open_partition() {
        let until = |number| Some(Action::Close { until: day(number) });
        cases! {
            given facts = Facts::guarded();
            check close(&facts.inbox(), facts.conditions.now).map(|step| step.action);

            facts.conditions.now = at(23, 0) => None;
            facts.conditions.now = at(23, 1) => until(23);
            facts.conditions.now = at(28, 1) => until(24);
            facts.change_guard(|state| state.filter = None) => until(22);
        }
    }
}
