//! The runway: the time for which an inbox has partitions without another run.

use chrono::{DateTime, Utc};

use super::{Bound, Inbox};

impl Inbox {
    /// The first instant from `now` on that has no partition. `None` if there is no such instant.
    pub(crate) fn runway_end(&self, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
        let mut end = Bound::At(now);
        for partition in self.attached() {
            if partition.range.from <= end {
                end = end.max(partition.range.to);
            }
        }
        end.instant()
    }
}
