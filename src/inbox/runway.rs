//! The runway: the time for which each day of an inbox has its own partition without another run.
//!
//! After it, the last day takes all messages. Only with UUIDv7 ids do inserts fail then.

use chrono::{DateTime, Utc};

use super::{Bound, Day, Inbox};

impl Inbox {
    /// The end of the runway, which is not before `now`. `None` if it has no end.
    pub(crate) fn runway_end(&self, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
        let mut end = Bound::At(self.insert_time(now));
        for partition in self.attached() {
            if partition.range.from <= end {
                end = end.max(partition.range.to);
            }
        }
        let last = self
            .guard
            .as_ref()
            .map_or(Bound::Max, |guard| Bound::At(guard.open.last_day.end()));
        end.min(last).max(Bound::At(now)).instant()
    }

    /// Whether a message of this moment has a partition.
    pub(crate) fn accepts_messages(&self, now: DateTime<Utc>) -> bool {
        self.table.default_partition().is_some()
            || self
                .attached()
                .any(|day| day.range.contains(self.insert_time(now)))
    }

    /// An instant of the day that takes the messages of this moment.
    pub(crate) fn insert_time(&self, now: DateTime<Utc>) -> DateTime<Utc> {
        self.guard.as_ref().map_or(now, |guard| {
            guard.open.current(Day::containing(now)).start()
        })
    }
}
