//! Derives messages and duplicates per minute from PostgreSQL's table statistics. This adds no work
//! to inserts, and needs no special server setting. [`count_messages`] has the rules.

use std::collections::{HashMap, VecDeque};

use chrono::{DateTime, TimeDelta, Utc};

use crate::service::{
    health::{InboxView, NO_COUNTS},
    inbox::{Inbox, QualifiedName, Relation},
    postgres::catalog::statistics::{Statistics, StatisticsByTable},
    run::Observation,
};

/// Running totals are kept this long: an hour for the chart, and a margin for its first minute.
const KEEP_TOTALS: TimeDelta = TimeDelta::minutes(62);
/// After this long without a total, the chart begins again instead of showing minutes without
/// messages. Health checks are at most a minute apart.
const LONGEST_GAP: TimeDelta = TimeDelta::minutes(2);
const CHART_MINUTES: i64 = 60;
const MILLISECONDS_PER_MINUTE: u64 = 60_000;

/// The counts of new messages and duplicates in each inbox since this process started.
#[derive(Default)]
pub(super) struct Rates {
    last_statistics: StatisticsByTable,
    /// The start time of the server that `last_statistics` came from.
    server_started_at: DateTime<Utc>,
    timelines: HashMap<QualifiedName, Timeline>,
}

/// The running totals of one inbox at every health check of the last hour, the oldest first.
#[derive(Default)]
struct Timeline(VecDeque<Total>);

/// The messages and duplicates from the start of this process until `at`.
#[derive(Clone, Copy, Default)]
struct Total {
    at: DateTime<Utc>,
    messages: u64,
    duplicates: u64,
}

/// The messages and duplicates between two health checks.
#[derive(Default)]
struct Counts {
    messages: u64,
    duplicates: u64,
}

/// A table's statistics at the last health check, and now.
type Readings<'a> = (&'a Statistics, &'a Statistics);

impl Rates {
    /// Adds the table statistics of one health check, and writes the resulting rates into `views`.
    pub(super) fn update(
        &mut self,
        observation: &Observation,
        statistics: &StatisticsByTable,
        views: &mut [InboxView],
    ) {
        self.timelines
            .retain(|name, _| views.iter().any(|view| view.name == *name));

        // Each server has its own statistics, so the difference between two would be no traffic.
        if observation.server.started_at != self.server_started_at {
            self.server_started_at = observation.server.started_at;
            self.last_statistics.clear();
        }

        // `InboxView::all` lists the inboxes in the same order, and unusable tables after them.
        for (inbox, view) in observation.inboxes.iter().zip(views) {
            if let Some(reason) = why_uncounted(inbox, observation) {
                view.mark_rates_unknown(reason);
                continue;
            }
            let counts = self.count_inbox(inbox, statistics);
            let timeline = self.timelines.entry(inbox.name().clone()).or_default();
            let total = timeline.append(observation.now, counts);
            write_rates(view, inbox, timeline, total);
        }

        self.last_statistics.clone_from(statistics);
    }

    /// Counts the messages and duplicates since the last check. A table that is new since then has
    /// no earlier statistics, and is left out.
    fn count_inbox(&self, inbox: &Inbox, statistics: &StatisticsByTable) -> Counts {
        let readings_of = |oid| Some((self.last_statistics.get(oid)?, statistics.get(oid)?));
        let partitions: Vec<_> = inbox
            .attached()
            .filter_map(|partition| readings_of(&partition.oid))
            .collect();
        // Count scans of the current filter table only: a run scans the old one to rebuild it.
        let filter = current_filter_table(inbox).and_then(|table| readings_of(&table.oid));
        if partitions.iter().copied().chain(filter).any(was_reset) {
            return Counts::default();
        }

        let growth_of_partitions: Vec<Statistics> = partitions.into_iter().map(growth).collect();
        let guard_calls = match inbox.guard {
            Some(_) => filter.map(|readings| growth(readings).scans),
            None => Some(0),
        };
        count_messages(&growth_of_partitions, guard_calls)
    }
}

impl Timeline {
    /// Adds the counts of the health check at `at`, and returns the new total.
    fn append(&mut self, at: DateTime<Utc>, counts: Counts) -> Total {
        let last = self.0.back().copied().unwrap_or_default();
        let total = Total {
            at,
            messages: last.messages + counts.messages,
            duplicates: last.duplicates + counts.duplicates,
        };

        if at - last.at > LONGEST_GAP {
            self.0.clear();
        }
        // Drop old totals, and totals from the future if the clock was set back.
        self.0
            .retain(|old| at - KEEP_TOTALS < old.at && old.at < at);
        self.0.push_back(total);
        total
    }

    fn oldest(&self) -> Option<Total> {
        self.0.front().copied()
    }

    /// The last total that is not later than `instant`.
    fn total_at(&self, instant: DateTime<Utc>) -> Option<Total> {
        let first_later = self.0.partition_point(|total| total.at <= instant);
        let index = first_later.checked_sub(1)?;
        self.0.get(index).copied()
    }

    /// The new messages in each whole minute of the last hour, the oldest first.
    fn messages_per_minute(&self, now: DateTime<Utc>) -> Vec<u64> {
        let totals: Vec<Total> = (0..=CHART_MINUTES)
            .rev()
            .filter_map(|minutes_ago| self.total_at(now - TimeDelta::minutes(minutes_ago)))
            .collect();
        totals
            .windows(2)
            .map(|pair| pair[1].messages - pair[0].messages)
            .collect()
    }
}

/// Counts the new messages and duplicates between two checks. `partitions` has the increase of each
/// partition's statistics, and `guard_calls` the increase of index scans on the filter, if known.
///
/// 1. The guard trigger scans the filter once per row. Scans without an insert are duplicates, up
///    to the number of stored rows that were fetched. The rest were refused for other reasons.
/// 2. Inserts count only up to the increase in live rows, which excludes rolled-back inserts.
/// 3. A duplicate of an earlier day moves a row to today. That insert is not a new message.
///    While duplicates cannot be counted, every row that has left a partition may be one.
fn count_messages(partitions: &[Statistics], guard_calls: Option<i64>) -> Counts {
    let mut inserted = 0;
    let mut fetched = 0;
    let mut committed = 0;
    let mut removed = 0;
    for partition in partitions {
        inserted += partition.inserted;
        fetched += partition.fetched;
        // Live rows grow by the committed inserts, less the deletes.
        committed += (partition.live + partition.deleted).clamp(0, partition.inserted);
        // A partition that has lost live rows may have given them to today.
        removed += (-partition.live).clamp(0, partition.deleted);
    }

    let duplicates = guard_calls.map(|calls| (calls - inserted).clamp(0, fetched));
    let moved = removed.min(duplicates.unwrap_or(removed));
    let messages = (committed - moved).max(0);
    Counts {
        messages: messages.unsigned_abs(),
        duplicates: duplicates.unwrap_or(0).unsigned_abs(),
    }
}

/// Writes the totals, the rates of the last minute and the chart of the last hour into `view`.
fn write_rates(view: &mut InboxView, inbox: &Inbox, timeline: &Timeline, latest: Total) {
    // In the first minute, the rate is extrapolated from the time that has passed.
    let earlier = timeline
        .total_at(latest.at - TimeDelta::minutes(1))
        .or(timeline.oldest())
        .unwrap_or(latest);
    let elapsed = latest.at - earlier.at;

    let messages = per_minute(latest.messages - earlier.messages, elapsed);
    let duplicates = match &inbox.guard {
        None => Err("Duplicates are not counted in an inbox partitioned by UUIDv7 ids."),
        Some(guard) if guard.filter.is_none() => {
            Err("Duplicates are not counted until the duplicate filter has been built.")
        }
        Some(_) => per_minute(latest.duplicates - earlier.duplicates, elapsed),
    };
    view.set_rates(messages, duplicates);

    view.messages = Some(latest.messages);
    if inbox.filter().is_some() {
        view.duplicates = Some(latest.duplicates);
    }
    view.last_hour = timeline.messages_per_minute(latest.at);
}

/// Returns a rate, or the reason why it is unknown.
fn per_minute(count: u64, elapsed: TimeDelta) -> Result<u64, &'static str> {
    let milliseconds = elapsed.num_milliseconds().unsigned_abs();
    if milliseconds == 0 {
        return Err("The rate is not known yet, because counting has just started.");
    }
    Ok(count * MILLISECONDS_PER_MINUTE / milliseconds)
}

fn current_filter_table(inbox: &Inbox) -> Option<&Relation> {
    let filter = inbox.filter()?;
    let name = inbox.object_names().filter(filter.number);
    inbox.parent.guard_relation(&name)
}

/// Whether a counter has fallen, as after a crash or `pg_stat_reset()`.
fn was_reset((before, now): Readings<'_>) -> bool {
    now.inserted < before.inserted
        || now.deleted < before.deleted
        || now.scans < before.scans
        || now.fetched < before.fetched
}

/// Returns the increase of a table's statistics between two checks.
fn growth((before, now): Readings<'_>) -> Statistics {
    let mut growth = Statistics {
        live: now.live - before.live,
        inserted: now.inserted - before.inserted,
        deleted: now.deleted - before.deleted,
        scans: now.scans - before.scans,
        fetched: now.fetched - before.fetched,
        ..Statistics::default()
    };
    // After a reset, the live rows of an earlier day stay at 0 until an analyze raises them. They
    // then do not show whether its deletes were committed, so assume that they were.
    if growth.inserted == 0 && (now.live == 0 || growth.live > 0) {
        growth.live = -growth.deleted;
    }
    growth
}

/// Returns the reason why the statistics do not show an inbox's messages, if there is one.
fn why_uncounted(inbox: &Inbox, observation: &Observation) -> Option<&'static str> {
    if !observation.server.counts_rows {
        Some(NO_COUNTS)
    } else if observation.server.is_read_only {
        Some("Inserts are not counted on a read-only server.")
    } else if inbox.is_pinned() {
        Some(
            "Message rates are unavailable while the inbox is being converted back to an ordinary \
             table. The conversion moves rows, which would be mistaken for new messages.",
        )
    } else if inbox.parent.is_distributed() {
        Some(
            "Message rates are unavailable, because Citus keeps the statistics of a distributed \
             table on its worker nodes.",
        )
    } else {
        None
    }
}
