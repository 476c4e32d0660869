//! Derives messages and duplicates per minute from PostgreSQL's table statistics. This adds no work
//! to inserts, and needs no special server setting. [`count`] has the rules.

use std::collections::{HashMap, VecDeque};

use chrono::{DateTime, TimeDelta, Utc};

use crate::service::{
    health::{InboxView, NO_COUNTS},
    inbox::QualifiedName,
    inspect::Inbox,
    postgres::catalog::statistics::{Statistics, StatisticsByTable},
    run::Observation,
};

/// The counts of new messages and duplicates in each inbox since this process started.
#[derive(Default)]
pub(super) struct Rates {
    before: StatisticsByTable,
    /// For each inbox, the running totals at every health check of the last hour.
    sums: HashMap<QualifiedName, VecDeque<Sum>>,
}

#[derive(Clone, Copy, Default)]
struct Sum {
    at: DateTime<Utc>,
    messages: u64,
    duplicates: u64,
}

/// Returns the numbers of new messages and duplicates between two checks. `days` has the increase
/// of each partition's statistics, and `guard_calls` the increase of index scans on the filter.
///
/// 1. The guard trigger scans the filter once per row. Scans without an insert are duplicates, up
///    to the number of stored rows that were fetched. The rest were refused for other reasons.
/// 2. Inserts count only up to the increase in live rows, which excludes rolled-back inserts.
/// 3. A duplicate of an earlier day moves a row to today. That insert is not a new message.
fn count(days: &[Statistics], guard_calls: i64) -> (u64, u64) {
    let sum = |part: fn(&Statistics) -> i64| days.iter().map(part).sum::<i64>();
    let duplicates = (guard_calls - sum(|day| day.inserted)).clamp(0, sum(|day| day.fetched));
    let committed = sum(|day| (day.live + day.deleted).clamp(0, day.inserted));
    let moved = sum(|day| (-day.live).clamp(0, day.deleted)).min(duplicates);
    (
        (committed - moved).max(0).unsigned_abs(),
        duplicates.unsigned_abs(),
    )
}

impl Rates {
    /// Adds the table statistics of one health check, and writes the resulting rates into `views`.
    pub(super) fn add(
        &mut self,
        observation: &Observation,
        statistics: &StatisticsByTable,
        views: &mut [InboxView],
    ) {
        self.sums
            .retain(|name, _| views.iter().any(|view| view.name == *name));
        for (inbox, view) in observation.inboxes.iter().zip(views) {
            if let Some(reason) = why_uncounted(inbox, observation) {
                view.forget_rates(reason);
                continue;
            }
            let counted = self.count_inbox(inbox, statistics);
            let sums = self.sums.entry(inbox.name().clone()).or_default();
            let now = append(sums, observation.now, counted);
            let then = sum_at(sums, now.at - TimeDelta::minutes(1)).unwrap_or(sums[0]);
            let milliseconds = (now.at - then.at).num_milliseconds().unsigned_abs();
            let per_minute = |growth: u64| {
                (growth * 60_000)
                    .checked_div(milliseconds)
                    .ok_or("Counting has just begun.")
            };
            let duplicates = match &inbox.guard {
                None => Err("Duplicates are not counted in a UUIDv7 inbox."),
                Some(guard) if guard.filter.is_none() => Err("The filter is being built."),
                Some(_) => per_minute(now.duplicates - then.duplicates),
            };
            view.set_rates(per_minute(now.messages - then.messages), duplicates);
            view.messages = Some(now.messages);
            view.duplicates = inbox.guard.as_ref().map(|_| now.duplicates);
            view.last_hour = by_minute(sums, now.at);
        }
        self.before.clone_from(statistics);
    }

    fn count_inbox(&self, inbox: &Inbox, statistics: &StatisticsByTable) -> (u64, u64) {
        let growth_of = |oid| Some(growth(self.before.get(oid)?, statistics.get(oid)?));
        let days = Vec::from_iter(inbox.attached().filter_map(|day| growth_of(&day.oid)));
        // Count scans of the current filter table only: a run scans the old one to rebuild it.
        let current = inbox
            .filter()
            .map(|one| inbox.object_names().filter(one.number));
        let filter = current.and_then(|name| inbox.parent.guard_relation(&name));
        let calls = filter.and_then(|filter| growth_of(&filter.oid));
        count(&days, calls.unwrap_or_default().scans)
    }
}

/// Returns the increase of a table's statistics between two checks. A reset counts as no increase.
fn growth(before: &Statistics, now: &Statistics) -> Statistics {
    Statistics {
        live: now.live - before.live,
        inserted: (now.inserted - before.inserted).max(0),
        deleted: (now.deleted - before.deleted).max(0),
        scans: (now.scans - before.scans).max(0),
        fetched: (now.fetched - before.fetched).max(0),
        ..Statistics::default()
    }
}

fn why_uncounted(inbox: &Inbox, observation: &Observation) -> Option<&'static str> {
    if !observation.server.counts_rows {
        Some(NO_COUNTS)
    } else if observation.server.is_read_only {
        Some("A read-only server counts no inserts.")
    } else if inbox.is_pinned() {
        Some("An undo is moving rows, which the server counts as inserts.")
    } else {
        (inbox.parent.is_distributed()).then_some("Citus keeps these statistics on its workers.")
    }
}

fn append(sums: &mut VecDeque<Sum>, at: DateTime<Utc>, (messages, duplicates): (u64, u64)) -> Sum {
    let last = sums.back().copied().unwrap_or_default();
    let sum = Sum {
        at,
        messages: last.messages + messages,
        duplicates: last.duplicates + duplicates,
    };
    // Drop totals older than an hour, and totals from the future if the clock was set back.
    sums.retain(|sum| sum.at < at && sum.at > at - TimeDelta::minutes(62));
    sums.push_back(sum);
    sum
}

fn sum_at(sums: &VecDeque<Sum>, instant: DateTime<Utc>) -> Option<Sum> {
    let end = sums.partition_point(|sum| sum.at <= instant);
    sums.get(end.checked_sub(1)?).copied()
}

/// New messages in each whole minute of the last hour, the oldest first.
fn by_minute(sums: &VecDeque<Sum>, now: DateTime<Utc>) -> Vec<u64> {
    let minutes = (0..=60)
        .rev()
        .filter_map(|ago| sum_at(sums, now - TimeDelta::minutes(ago)));
    let sums = Vec::from_iter(minutes.map(|sum| sum.messages));
    sums.windows(2).map(|pair| pair[1] - pair[0]).collect()
}
