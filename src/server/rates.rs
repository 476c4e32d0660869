//! Messages and duplicates per minute, from the counters that PostgreSQL keeps for every table.
//! Consumers pay nothing for this, and no server setting is needed. The rules are on [`count`].

use std::collections::{HashMap, VecDeque};

use chrono::{DateTime, TimeDelta, Utc};

use crate::{
    health::{InboxView, NO_COUNTS},
    inbox::QualifiedName,
    inspect::Inbox,
    postgres::catalog::statistics::{Statistics, StatisticsByTable},
    run::Observation,
};

/// What was counted in each inbox since the start of this process.
#[derive(Default)]
pub(super) struct Rates {
    before: StatisticsByTable,
    /// The sums at the checks of the last hour.
    sums: HashMap<QualifiedName, VecDeque<Sum>>,
}

#[derive(Clone, Copy, Default)]
struct Sum {
    at: DateTime<Utc>,
    messages: u64,
    duplicates: u64,
}

/// Returns the new messages and the duplicates between two checks. `days` has the growth of each
/// day's counters, and `guard_calls` that of the filter's index scans.
///
/// 1. The guard reads the filter once for each row. A row that it has seen and that was not
///    inserted is a duplicate, if a stored row was found too. Otherwise a check has refused it.
/// 2. Inserted rows count as far as the live rows have grown, so rollbacks do not.
/// 3. A duplicate of an earlier day moves a row, which is an insert but not a new message.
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
    /// Takes the counters of a check, and writes the rates into its inboxes.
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
                None => Err("A UUIDv7 inbox has no guard that would count them."),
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
        // A run reads the old filter when it builds a new one, so only the current one counts.
        let current = inbox
            .filter()
            .map(|one| inbox.object_names().filter(one.number));
        let filter = current.and_then(|name| inbox.parent.guard_relation(&name));
        let calls = filter.and_then(|filter| growth_of(&filter.oid));
        count(&days, calls.unwrap_or_default().scans)
    }
}

/// How the counters of a table have grown between two checks. They fall if somebody resets them.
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
    } else {
        (inbox.parent.is_distributed()).then_some("Citus counts on its workers.")
    }
}

fn append(sums: &mut VecDeque<Sum>, at: DateTime<Utc>, (messages, duplicates): (u64, u64)) -> Sum {
    let last = sums.back().copied().unwrap_or_default();
    let sum = Sum {
        at,
        messages: last.messages + messages,
        duplicates: last.duplicates + duplicates,
    };
    // After a step of the clock, the rates begin again.
    sums.retain(|sum| sum.at < at && sum.at > at - TimeDelta::minutes(62));
    sums.push_back(sum);
    sum
}

/// The last sum until an instant.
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
