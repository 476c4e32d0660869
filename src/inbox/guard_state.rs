//! The state of an inbox's guard, and its transitions. It is stored as the function's comment.
//!
//! Invariant: `filter.until <= closed_before <= first_open <= last_day`, and each day from
//! `first_open` to `last_day` has a partition. Every message from before `filter.until` is in the
//! filter, and no transaction can add one.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use super::{Bound, Day, Range, marker};

/// The value of the guard's sequence after rows have bypassed the guard. As a [`Day::number`], it
/// is beyond all days.
pub(crate) const BYPASSED: i32 = 1_000_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct GuardState {
    /// See [`marker::VERSION`]. An older guard has other hashes in its locks and its filter.
    #[serde(default)]
    pub(crate) version: u32,
    /// The names and types in the function's text, to notice a change.
    pub(crate) signature: String,
    /// The checksum of the function's body, as it was installed with this state.
    #[serde(default)]
    pub(crate) checksum: String,
    /// The seed of the hashes in locks and filter. Each inbox has its own.
    pub(crate) seed: i64,
    /// The bounds of the default of `inbox_day`.
    pub(crate) open: OpenDays,
    /// The guard refuses earlier days.
    pub(crate) closed_before: Day,
    /// The days that trial inserts visit. A day is in here before it is opened.
    pub(crate) known_days: BTreeSet<Day>,
    /// Without a filter, the guard searches everywhere.
    pub(crate) filter: Option<Filter>,
    /// Whether `inboxd repair` waits for a new filter, which is then built also during a pause.
    #[serde(default)]
    pub(crate) is_filter_requested: bool,
    /// When the days before each of these were closed.
    pub(crate) closings: BTreeMap<Day, DateTime<Utc>>,
    /// The transactions that may use an older function. `None` until they have been listed.
    pub(crate) old_transactions: Option<BTreeSet<String>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct OpenDays {
    pub(crate) first_open: Day,
    pub(crate) last_day: Day,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Filter {
    /// The end of the name of its table.
    pub(crate) number: u32,
    pub(crate) buckets: i64,
    pub(crate) until: Day,
    /// [`Relation::attachment`] of each partition when it was built.
    pub(crate) attachments: Vec<String>,
    /// [`Day::number`] of the latest future day that had rows at the last reset, or 0.
    pub(crate) latest_day: i64,
}

impl GuardState {
    /// A guard with one open day, which searches everywhere.
    pub(crate) fn new(seed: i64, day: Day) -> Self {
        Self {
            version: marker::VERSION,
            seed,
            open: OpenDays {
                first_open: day,
                last_day: day,
            },
            closed_before: day,
            known_days: [day].into(),
            ..Self::default()
        }
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.version < marker::VERSION
    }

    /// When a range was closed. `None` while it can still get rows.
    pub(crate) fn closed_at(&self, range: Range) -> Option<DateTime<Utc>> {
        let mut closings = self.closings.iter();
        closings
            .find(|(before, _)| range.ends_by(before.start()))
            .map(|(_, at)| *at)
    }

    /// The days to open, given those that are attached: all that follow today without a gap.
    ///
    /// The default never avoids today's partition, because its messages would be new elsewhere.
    pub(crate) fn days_to_open(&self, attached: &BTreeSet<Day>, today: Day) -> OpenDays {
        let today = today.max(self.open.first_open);
        let Some(last_day) = last_without_gap(attached, today, 1) else {
            return self.open;
        };
        let first = last_without_gap(attached, today, -1).unwrap_or(today);
        OpenDays {
            first_open: first.max(self.open.first_open),
            last_day,
        }
    }

    /// Makes the guard accept rows for these days, and search them for duplicates. This must come
    /// before the default of `inbox_day` may choose them.
    pub(crate) fn accept_days(&mut self, attached: &BTreeSet<Day>) {
        if !attached.is_subset(&self.known_days) {
            self.known_days.retain(|day| *day >= self.closed_before);
            self.known_days.extend(attached);
        }
    }

    /// Closing, part 1: the default of `inbox_day` no longer chooses the days before `day`.
    pub(crate) fn move_default_to(&mut self, day: Day) {
        self.open.first_open = self.open.current(day);
    }

    /// Closing, part 2: the guard refuses rows for the days that the default no longer chooses.
    pub(crate) fn refuse_past_days(&mut self) {
        self.closed_before = self.open.first_open;
    }

    /// Closing, part 3: the guard trusts a filter of the closed days. `oldest` is the start of the
    /// oldest partition. Earlier closings are no longer needed.
    pub(crate) fn use_filter(&mut self, filter: Filter, now: DateTime<Utc>, oldest: Bound) {
        self.closings.entry(filter.until).or_insert(now);
        self.closings
            .retain(|day, _| Bound::At(day.start()) > oldest);
        (self.filter, self.is_filter_requested) = (Some(filter), false);
    }

    /// Makes the guard accept rows from `day` on again, after a clock that was ahead has closed it.
    pub(crate) fn accept_from(&mut self, day: Day) {
        self.closed_before = self.closed_before.min(day);
        if let Some((_, at)) = self.closings.split_off(&day).pop_first() {
            self.closings.insert(day, at);
        }
    }
}

impl OpenDays {
    /// The day that the default chooses.
    pub(crate) fn current(self, today: Day) -> Day {
        today.max(self.first_open).min(self.last_day)
    }
}

/// The last day that is reached from `start` in this direction without a gap.
fn last_without_gap(days: &BTreeSet<Day>, start: Day, direction: i64) -> Option<Day> {
    let walk = std::iter::successors(Some(start), |day| Some(day.plus(direction)));
    walk.take_while(|day| days.contains(day)).last()
}

impl Filter {
    /// Whether the guard relies on this filter for some messages of the range.
    pub(crate) fn covers(&self, range: Range) -> bool {
        range.from < Bound::At(self.until.start())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn inserts_always_have_a_known_partition_and_never_return_to_a_closed_day(
            runs in prop::collection::vec((-40..60_i64, 0..8_i64), 1..30),
        ) {
            let start: Day = "2027-01-01".parse().unwrap();
            let (mut state, mut attached) = (GuardState::new(0, start), BTreeSet::from([start]));
            for (offset, created) in runs {
                let (today, closed_before) = (start.plus(offset), state.closed_before);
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
                    // Each new day takes its own messages, and the days before today take none.
                    let last = today.plus(created - 1);
                    prop_assert_eq!(state.open.current(last), last);
                    prop_assert_eq!(state.closed_before, today);
                }
            }
        }
    }
}
