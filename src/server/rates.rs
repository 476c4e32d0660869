//! Messages per minute, from the counters that PostgreSQL keeps for each partition and for the
//! guard.

use std::collections::{HashMap, VecDeque};

use chrono::{DateTime, TimeDelta, Utc};

use crate::{
    health::snapshot::InboxView,
    inbox::{QualifiedName, Table},
    maintenance::Observation,
};

/// What was counted in each inbox since the start of this process.
#[derive(Default)]
pub(super) struct Rates(HashMap<QualifiedName, Counts>);

#[derive(Default)]
struct Counts {
    /// The server's counters at the last check. A partition may come or go without changing the
    /// rates.
    inserted: HashMap<u32, i64>,
    calls: Option<i64>,
    /// Calls of the guard.
    called: i64,
    /// The sums at each check of the last hour.
    sums: VecDeque<Sum>,
}

#[derive(Clone, Copy, Default)]
struct Sum {
    at: DateTime<Utc>,
    messages: i64,
    duplicates: i64,
}

impl Rates {
    /// Takes the counters of a check, and writes the rates into its inboxes.
    pub(super) fn add(&mut self, observed: &Observation, inboxes: &mut [InboxView]) {
        let positive = |count: i64| u64::try_from(count).unwrap_or_default();
        self.0
            .retain(|name, _| inboxes.iter().any(|view| view.name == *name));
        for table in observed.inboxes.iter().map(|inbox| &inbox.table) {
            let Some(inbox) = inboxes.iter_mut().find(|view| view.name == table.name) else {
                continue;
            };
            let counts = self.0.entry(table.name.clone()).or_default();
            let now = counts.add(table, observed.now);
            let minute_ago = counts
                .sum_at(observed.now - TimeDelta::minutes(1))
                .unwrap_or(counts.sums[0]);
            let seconds = (now.at - minute_ago.at).num_seconds();
            let per_minute = |growth: i64| (seconds > 0).then(|| positive(growth * 60 / seconds));
            inbox.messages = positive(now.messages);
            inbox.new_per_minute = per_minute(now.messages - minute_ago.messages);
            inbox.last_hour = counts
                .by_minute(observed.now)
                .into_iter()
                .map(positive)
                .collect();
            if counts.calls.is_some() {
                inbox.duplicates = Some(positive(now.duplicates));
                inbox.duplicates_per_minute = per_minute(now.duplicates - minute_ago.duplicates);
            }
        }
    }
}

impl Counts {
    fn add(&mut self, table: &Table, now: DateTime<Utc>) -> Sum {
        let partitions = table.partitions.iter();
        let inserted: HashMap<u32, i64> = partitions
            .map(|partition| (partition.oid, partition.inserted_rows))
            .collect();
        let growth =
            |(table, count): (&u32, &i64)| Some((count - self.inserted.get(table)?).max(0));
        let last = self.sums.back().copied().unwrap_or_default();
        let messages = last.messages + inserted.iter().filter_map(growth).sum::<i64>();
        let calls = table.guard.as_ref().and_then(|guard| guard.calls);
        self.called += calls
            .zip(self.calls)
            .map_or(0, |(calls, before)| (calls - before).max(0));
        let duplicates = last.duplicates.max(self.called - messages);
        (self.inserted, self.calls) = (inserted, calls);
        // After a step of the clock, the rates begin again.
        self.sums
            .retain(|sum| sum.at < now && sum.at > now - TimeDelta::minutes(62));
        self.sums.push_back(Sum {
            at: now,
            messages,
            duplicates,
        });
        self.sums[self.sums.len() - 1]
    }

    /// The last sum until an instant.
    fn sum_at(&self, instant: DateTime<Utc>) -> Option<Sum> {
        self.sums
            .iter()
            .rev()
            .find(|sum| sum.at <= instant)
            .copied()
    }

    /// New messages in each whole minute of the last hour, the oldest first.
    fn by_minute(&self, now: DateTime<Utc>) -> Vec<i64> {
        let minutes = (0..=60)
            .rev()
            .filter_map(|minutes| self.sum_at(now - TimeDelta::minutes(minutes)));
        let sums: Vec<i64> = minutes.map(|sum| sum.messages).collect();
        sums.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }
}
