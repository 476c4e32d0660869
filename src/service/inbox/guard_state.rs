//! The state of the guard, the trigger that finds duplicates in other days' partitions. The state
//! is stored as the comment on the trigger's function.
//!
//! Invariant: `filter.until <= closed_before <= first_open <= last_day`, and each day from
//! `first_open` to `last_day` has a partition. Every message from before `filter.until` is in the
//! filter (a table of key hashes), and no transaction can insert another one into those days.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use super::{Bound, Day, Filter, QualifiedName, Range, marker};

/// The guard's sequence normally holds the latest day with inserts. It is set to this value, later
/// than any real day, when rows were inserted without the check for duplicates.
pub(crate) const BYPASSED: i32 = 1_000_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct GuardState {
    /// The version of this JSON format. See [`marker::VERSION`].
    pub(crate) version: u32,
    /// The table's name, key columns and key types at installation, to detect a later change.
    pub(crate) signature: String,
    /// The [`marker::REVISION`] of the guard's two functions.
    pub(crate) revision: u32,
    /// The checksum of the guard function as it was installed, to detect edits by hand.
    pub(crate) checksum: String,
    /// The same for the default of `inbox_day`.
    pub(crate) day_checksum: String,
    /// The seed for hashing message keys, for advisory locks and the filter. It differs per inbox.
    pub(crate) seed: i64,
    /// The first and the last day that the default of `inbox_day` can return.
    pub(crate) open: OpenDays,
    /// The guard rejects a new row whose `inbox_day` is before this day.
    pub(crate) closed_before: Day,
    /// The days that the guard checks for rows which an old snapshot cannot see. A day is added
    /// here before inserts may use it.
    pub(crate) known_days: BTreeSet<Day>,
    /// The table of key hashes of the closed partitions. The guard searches those that it lacks.
    pub(crate) filter: Option<Filter>,
    /// Whether `inboxd repair` asked for a new filter. It is built even if maintenance is paused.
    pub(crate) is_filter_requested: bool,
    /// Whether an undo has pinned the default of `inbox_day` to one day, to move all rows there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_pinned: bool,
    /// Maps a day to the time at which all earlier days were closed to inserts.
    pub(crate) closings: BTreeMap<Day, DateTime<Utc>>,
    /// Transactions that may still run the previous guard function. `None` until a run lists them.
    pub(crate) old_transactions: Option<BTreeSet<String>>,
}

impl GuardState {
    /// A new guard that accepts rows for one day. It has no filter yet, so it searches all
    /// partitions.
    pub(crate) fn new(seed: i64, day: Day) -> Self {
        Self {
            version: marker::VERSION,
            revision: marker::REVISION,
            seed,
            open: OpenDays::only(day),
            closed_before: day,
            known_days: [day].into(),
            ..Self::default()
        }
    }

    /// Whether the signature has this name for the table.
    pub(crate) fn was_installed_for(&self, table: &QualifiedName) -> bool {
        self.signature.starts_with(&format!("{table} ("))
    }

    /// When the partition with this range was closed to inserts, which is the first closing that
    /// covers all of it. `None` while it can get rows.
    pub(crate) fn closed_at(&self, range: Range) -> Option<DateTime<Utc>> {
        self.closings
            .iter()
            .find(|(before, _)| range.ends_by(before.start()))
            .map(|(_, at)| *at)
    }

    /// The day whose inserts may take the guard's fast path. `None` unless the filter covers all
    /// closed days.
    pub(crate) fn fast_day(&self) -> Option<Day> {
        self.has_complete_filter().then_some(self.closed_before)
    }

    /// Whether the filter covers all closed days. It does not during a rebuild.
    pub(crate) fn has_complete_filter(&self) -> bool {
        let filter = self.filter.as_ref();
        filter.is_some_and(|filter| filter.until == self.closed_before)
    }

    /// The newest day in the filter, usually yesterday. `None` if the guard does not know that day.
    pub(crate) fn last_filtered_day(&self) -> Option<Day> {
        let day = self.filter.as_ref()?.until.plus(-1);
        self.known_days.contains(&day).then_some(day)
    }

    /// The latest `inbox_day` that the guard accepts in a new row. During an undo, that is the
    /// pinned day, which [`Self::pin`] stores in `closed_before`.
    pub(crate) fn last_accepted_day(&self) -> Option<Day> {
        if self.is_pinned {
            Some(self.closed_before)
        } else {
            self.known_days.last().copied()
        }
    }

    /// The days that inserts may use: the unbroken series of attached partitions around today.
    ///
    /// If today's partition is detached, keep sending inserts to it, so that they fail. In another
    /// day, a duplicate of one of its messages would be accepted.
    pub(crate) fn days_to_open(&self, attached: &BTreeSet<Day>, today: Day) -> OpenDays {
        // The first open day never moves back here, even if the clock does.
        let current = today.max(self.open.first_open);
        if !attached.contains(&current) {
            return self.open;
        }

        let mut first_open = current;
        while first_open > self.open.first_open && attached.contains(&first_open.plus(-1)) {
            first_open = first_open.plus(-1);
        }

        let mut last_day = current;
        while attached.contains(&last_day.plus(1)) {
            last_day = last_day.plus(1);
        }

        OpenDays {
            first_open,
            last_day,
        }
    }

    /// Makes the guard accept rows for these days, and search them for duplicates. This must come
    /// before the default of `inbox_day` may choose them.
    pub(crate) fn accept_days(&mut self, attached: &BTreeSet<Day>) {
        // Closed days are only pruned along with a new day, so the state is otherwise unchanged.
        if !attached.is_subset(&self.known_days) {
            self.known_days.retain(|day| *day >= self.closed_before);
            self.known_days.extend(attached);
        }
    }

    /// Step 1 of closing past days: the default of `inbox_day` stops returning days before `day`.
    pub(crate) fn move_default_to(&mut self, day: Day) {
        self.open.first_open = self.open.current(day);
    }

    /// Step 2 of closing past days: the guard rejects rows for days before the first open day.
    pub(crate) fn refuse_past_days(&mut self) {
        self.closed_before = self.open.first_open;
    }

    /// Step 3 of closing past days: their retention starts, because their last writer has ended.
    /// Closing times before `oldest`, the start of the oldest partition, are discarded.
    pub(crate) fn record_closing(&mut self, now: DateTime<Utc>, oldest: Bound) {
        self.closings.entry(self.closed_before).or_insert(now);
        self.closings
            .retain(|day, _| Bound::At(day.start()) > oldest);
    }

    /// Moves each closing time that lies in the future back to `now`. Only an operator may ask for
    /// this, because it shortens the retention if `now` is the wrong one of the two times.
    pub(crate) fn correct_closings(&mut self, now: DateTime<Utc>) {
        for closed_at in self.closings.values_mut() {
            *closed_at = now.min(*closed_at);
        }
    }

    /// Whether all three steps of closing the days before `until` are done.
    pub(crate) fn has_closed(&self, until: Day) -> bool {
        self.closed_before >= until && self.closings.contains_key(&self.closed_before)
    }

    /// Makes the guard use a new filter. A requested rebuild ends once that covers all closed days.
    pub(crate) fn use_filter(&mut self, filter: Filter) {
        self.filter = Some(filter);
        if self.has_complete_filter() {
            self.is_filter_requested = false;
        }
    }

    /// Reopens the days from `day` on, which were closed too early because the clock was ahead.
    pub(crate) fn accept_from(&mut self, day: Day) {
        self.closed_before = self.closed_before.min(day);

        // The days before `day` stay closed, and keep the time at which that happened.
        let undone = self.closings.split_off(&day);
        if let Some((_, closed_at)) = undone.first_key_value() {
            self.closings.insert(day, *closed_at);
        }
    }

    /// Makes `day` the only day that takes rows, for an undo. No transaction may use the inbox at
    /// that moment. A filter cannot be kept if it covers that day.
    pub(crate) fn pin(&mut self, day: Day, attached: &BTreeSet<Day>) {
        self.accept_from(day);
        self.closed_before = day;
        self.open = OpenDays::only(day);
        self.accept_days(attached);
        self.is_pinned = true;

        if let Some(filter) = &self.filter
            && filter.until > day
        {
            self.filter = None;
        }
    }
}

/// The days that take new rows, both inclusive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct OpenDays {
    pub(crate) first_open: Day,
    pub(crate) last_day: Day,
}

impl OpenDays {
    fn only(day: Day) -> Self {
        Self {
            first_open: day,
            last_day: day,
        }
    }

    /// The day that new rows get: today, clamped to the open days.
    pub(crate) fn current(self, today: Day) -> Day {
        today.max(self.first_open).min(self.last_day)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::service::fixtures::*;

    proptest! {
        #[test]
        fn inserts_always_have_a_known_partition_and_never_return_to_a_closed_day(
            runs in prop::collection::vec((-40..60_i64, 0..8_i64), 1..30),
        ) {
            let start: Day = "2027-01-01".parse().unwrap();
            let mut state = GuardState::new(0, start);
            let mut attached = BTreeSet::from([start]);
            for (offset, created) in runs {
                let today = start.plus(offset);
                let closed_before = state.closed_before;
                attached.extend((0..created).map(|ahead| today.plus(ahead)));
                let open = state.days_to_open(&attached, today);
                state.accept_days(&attached);
                state.open = open;
                state.move_default_to(today);
                state.refuse_past_days();

                prop_assert!(state.closed_before >= closed_before);
                for clock in (-50..70).map(|offset| start.plus(offset)) {
                    let day = state.open.current(clock);
                    prop_assert!(attached.contains(&day) && state.known_days.contains(&day));
                    prop_assert!(day >= state.closed_before);
                }
                if created > 0 && today >= closed_before {
                    // Inserts can reach the newest partition, and all days before today are closed.
                    let last = today.plus(created - 1);
                    prop_assert_eq!(state.open.current(last), last);
                    prop_assert_eq!(state.closed_before, today);
                }
            }
        }
    }

    fn healthy_state() -> GuardState {
        Facts::guarded().table.guard_state().unwrap()
    }

    #[test]
    fn a_new_guard_has_one_open_day() {
        let state = GuardState::new(7, day(22));
        assert_eq!(state.version, marker::VERSION);
        assert_eq!(state.seed, 7);
        assert_eq!(state.open, OpenDays::only(day(22)));
        assert_eq!(state.closed_before, day(22));
        assert_eq!(state.known_days, [day(22)].into());
    }

    #[test]
    fn closed_days_are_forgotten_only_when_a_new_day_is_accepted() {
        cases! {
            given state = healthy_state();
            check state.known_days;

            state.accept_days(&[day(24)].into()) => (21..=24).map(day).collect();
            state.accept_days(&[day(25)].into()) => (22..=25).map(day).collect();
        }
    }

    #[test]
    fn a_day_keeps_the_time_at_which_it_was_first_closed() {
        let close = |state: &mut GuardState, until, oldest| {
            state.closed_before = day(until);
            state.record_closing(at(until, 9), oldest);
        };
        cases! {
            given state = healthy_state();
            check [19, 21, 22].map(|number| state.closed_at(day(number).into()));

            unchanged() => [Some(at(20, 0)), Some(at(22, 0)), None];
            close(&mut state, 22, Bound::Min)
                => [Some(at(20, 0)), Some(at(22, 0)), None];
            close(&mut state, 23, Bound::At(at(20, 0)))
                => [Some(at(21, 0)), Some(at(22, 0)), Some(at(23, 9))];
            state.accept_from(day(21)) => [Some(at(20, 0)), None, None];
        }
    }

    #[test]
    fn a_pin_leaves_one_open_day_and_no_filter_that_covers_it() {
        for (number, keeps_filter) in [(21, false), (22, true), (23, true)] {
            let mut state = healthy_state();
            state.pin(day(number), &[day(number)].into());

            assert!(state.is_pinned);
            assert_eq!(state.open, OpenDays::only(day(number)));
            assert_eq!(state.closed_before, day(number));
            assert_eq!(state.filter.is_some(), keeps_filter, "{number}");
        }
    }
}
