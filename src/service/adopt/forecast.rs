//! The forecast of an adoption: when the daily partitions take over, when the original table goes,
//! and the disk space that this needs. The dates are the planner's, and the sizes follow from them.

use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;

use super::{memory::FILTER_BYTES_PER_MESSAGE, usage::Usage};
use crate::service::{
    error::Result,
    format,
    inbox::{Day, Inbox, OnExpiry, Partition, Policy},
    plan::{Conditions, Timetable},
    postgres::{Session, Store},
    run::Context,
};

/// The partitions of this many days meet each gap of a weekly or monthly schedule.
const DAYS_OF_SCHEDULE: i64 = 31;

#[derive(Serialize)]
pub(crate) struct Forecast {
    daily_partitions_from: DateTime<Utc>,
    original_removed_at: DateTime<Utc>,
    /// `None` if the table has no statistics.
    disk: Option<DiskSpace>,
    /// The forecast and its assumptions in sentences.
    pub(crate) explanation: Vec<String>,
}

#[derive(Serialize)]
struct DiskSpace {
    /// The size just before the original table is removed, unless the long run needs more.
    peak_bytes: i64,
    /// The sizes just after and just before the removal of a daily partition.
    long_run_min_bytes: i64,
    long_run_max_bytes: i64,
    rows_per_day: i64,
    bytes_per_row: i64,
}

struct Dates {
    now: DateTime<Utc>,
    daily_partitions_from: DateTime<Utc>,
    original_removed_at: DateTime<Utc>,
    /// A sparse schedule can remove the original table this late, which the sizes assume.
    original_removed_by: DateTime<Utc>,
    /// The bounds of the time from the start of a daily partition to its removal.
    shortest_lifetime: TimeDelta,
    longest_lifetime: TimeDelta,
}

/// The future runs of a table that is about to become this inbox.
pub(super) async fn read_timetable<'a>(
    session: &mut Session,
    context: &'a Context,
    inbox: &'a Inbox,
    now: DateTime<Utc>,
) -> Result<Timetable<'a>> {
    let pause = match Store::open_if_present(session).await? {
        Some(mut store) => store.pause().await?,
        None => None,
    };
    let conditions = Conditions::at(pause.map_or(now, |pause| pause.until));
    Ok(Timetable::new(inbox, &context.cron, conditions))
}

impl Forecast {
    /// `inbox` is the inbox just after the switch, and `bytes` its size. `None` if nothing expires.
    pub(super) fn new(
        inbox: &Inbox,
        timetable: &Timetable,
        bytes: i64,
        usage: &Usage,
        now: DateTime<Utc>,
    ) -> Option<Self> {
        let dates = Dates::forecast(inbox, timetable, now)?;
        let disk = DiskSpace::estimate(inbox, bytes, usage, &dates);

        let mut explanation = dates.explain(inbox.policy());
        match &disk {
            Some(disk) => explanation.extend(disk.explain(inbox.policy(), usage)),
            None => explanation.push(
                "The disk space cannot be estimated, because the table has no statistics. If it \
                 has rows, run `analyze` on it before a dry run."
                    .into(),
            ),
        }
        Some(Self {
            daily_partitions_from: dates.daily_partitions_from,
            original_removed_at: dates.original_removed_at,
            disk,
            explanation,
        })
    }
}

impl Dates {
    fn forecast(inbox: &Inbox, timetable: &Timetable, now: DateTime<Utc>) -> Option<Self> {
        let original = inbox.partitions.first()?;
        let start = original.range.to.instant()?;
        let (mut shortest_lifetime, mut longest_lifetime) = (TimeDelta::MAX, TimeDelta::zero());
        for day in (0..DAYS_OF_SCHEDULE).map(|days| Day::containing(start).plus(days)) {
            let daily = Partition::new(inbox.object_names().partition(day), day.into());
            shortest_lifetime =
                shortest_lifetime.min(timetable.removal_date(&daily)? - day.start());
            longest_lifetime =
                longest_lifetime.max(timetable.latest_removal(&daily)? - day.start());
        }
        Some(Self {
            now,
            daily_partitions_from: start.max(now),
            original_removed_at: timetable.removal_date(original)?,
            original_removed_by: timetable.latest_removal(original)?,
            shortest_lifetime,
            longest_lifetime,
        })
    }

    fn explain(&self, policy: &Policy) -> Vec<String> {
        let start = if self.daily_partitions_from == self.now {
            "immediately".into()
        } else {
            format!(
                "from {}",
                format::time(self.daily_partitions_from, self.now)
            )
        };
        let removed = match policy.on_expiry {
            OnExpiry::Drop => "dropped",
            OnExpiry::Keep => "detached",
        };
        let condition = match policy.keep_while {
            Some(_) => ", unless a row matches --keep-while",
            None => "",
        };
        vec![
            format!("New rows go into daily partitions {start}."),
            format!(
                "The original table is {removed} with all its rows on {} or later{condition}.",
                format::date_with_year(self.original_removed_at),
            ),
        ]
    }
}

impl DiskSpace {
    fn estimate(inbox: &Inbox, bytes: i64, usage: &Usage, dates: &Dates) -> Option<Self> {
        let one_day = TimeDelta::days(1);
        let rows_per_day = usage.volume(&[], inbox.policy().retention?).per_day;
        let rows_in = |time: TimeDelta| rows_per_day * time.num_minutes() / one_day.num_minutes();
        let row_bytes = usage.row_bytes?;
        let filter_bytes = match inbox.guard {
            Some(_) => FILTER_BYTES_PER_MESSAGE,
            None => 0,
        };
        let bytes_per_row = row_bytes + filter_bytes;

        // New rows fill the space of deleted ones before the original table grows.
        let original_rows = usage.rows + rows_in(dates.daily_partitions_from - dates.now);
        let original_bytes = bytes.max(original_rows * row_bytes) + original_rows * filter_bytes;
        let later_rows = rows_in(dates.original_removed_by - dates.daily_partitions_from);

        let long_run_max_bytes = rows_in(dates.longest_lifetime) * bytes_per_row;
        Some(Self {
            peak_bytes: long_run_max_bytes.max(original_bytes + later_rows * bytes_per_row),
            long_run_min_bytes: rows_in(dates.shortest_lifetime - one_day) * bytes_per_row,
            long_run_max_bytes,
            rows_per_day,
            bytes_per_row,
        })
    }

    fn explain(&self, policy: &Policy, usage: &Usage) -> Vec<String> {
        let mut sizes = format!(
            "The inbox needs about {} of disk space at its peak, and {} to {} in the long run.",
            format::bytes(self.peak_bytes),
            format::bytes(self.long_run_min_bytes),
            format::bytes(self.long_run_max_bytes),
        );
        if policy.on_expiry == OnExpiry::Keep {
            sizes += " Detached tables need further space until you drop them.";
        }

        let origin = match &usage.rate {
            Some(rate) => format!("comes from the statistics of the column {}", rate.column),
            None => "is unknown, unless the table holds the rows of one retention period".into(),
        };
        let assumptions = format!(
            "These estimates assume {} a day, {} bytes for each row including indexes and any \
             duplicate filter, no bloat from updates, and that partitions are removed on time. \
             The daily rate {origin}.",
            format::count(format::round_number(self.rows_per_day), "new row"),
            self.bytes_per_row,
        );
        vec![sizes, assumptions]
    }
}
