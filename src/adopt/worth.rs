//! Whether adopting an ordinary table is worth it. This is advice, and never a refusal.
//!
//! The expectations are those that `benches/run days` has counted for docs/performance.md.

use serde::{Deserialize, Serialize};

use super::facts::Source;
use crate::{
    format,
    inbox::{PartitionBy, Policy, Settings},
    inspect::Table,
    postgres::{DbError, Role, Session, sql, sql_file},
};

const MANY_ROWS_PER_DAY: i64 = 1_000_000;
const MANY_ROWS: i64 = 10_000_000;

/// A smaller table has fewer than [`MANY_ROWS_PER_DAY`] rows, whatever its statistics are.
const SMALL_TABLE_BYTES: i64 = 30_000_000;

/// Minutes between checkpoints, and inboxd's WAL in percent of a table with a nightly `delete`.
const WAL_PERCENT: [(i64, u8); 3] = [(5, 57), (15, 33), (30, 22)];

/// The result of `sql/catalog/usage.sql`.
#[derive(Deserialize, Serialize)]
struct Usage {
    rows: i64,
    dead_rows: i64,
    vacuums: i64,
    is_analyzed: bool,
    table_bytes: i64,
    index_bytes: i64,
    /// `None` without the statistics of a time column.
    rows_per_day: Option<i64>,
    buffer_bytes: i64,
    checkpoint_seconds: i64,
    has_full_page_writes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    #[strum(to_string = "No: at this size you do not need inboxd.")]
    No,
    #[strum(to_string = "Yes, if the cleanup, the vacuum or the WAL of this table is in your way.")]
    Yes,
    #[strum(to_string = "Unknown: the table has no statistics. Run `analyze` on it first.")]
    Unknown,
}

#[derive(Serialize)]
pub(crate) struct Worth {
    pub(crate) answer: Answer,
    pub(crate) reasons: Vec<String>,
    usage: Usage,
}

/// `None` unless the table is an ordinary one.
pub(super) async fn assess(
    session: &mut Session,
    table: &Table,
    source: &Source,
    settings: &Settings,
) -> Result<Option<Worth>, DbError> {
    if source.is_partitioned || !source.is_standalone {
        return Ok(None);
    }
    let query = sql!(sql_file!("catalog/usage"), table = table.oid);
    let usage = session.fetch_one(&Role::Login, query).await?;
    let retention = Policy::default()
        .with(settings)
        .retention
        .unwrap_or_default();
    let days = retention.as_secs().div_ceil(86_400).max(1).cast_signed();
    Ok(Some(weigh(
        usage,
        days,
        settings.partition_by.unwrap_or_default(),
    )))
}

/// An adoption is worth it with many rows a day, or with many rows within the retention. Older
/// rows do not count, because one `delete` would remove them for good.
fn weigh(usage: Usage, retention_days: i64, partition_by: PartitionBy) -> Worth {
    let per_day = usage.rows_per_day.unwrap_or(usage.rows / retention_days);
    let mut reasons = describe(&usage, per_day, retention_days);
    let answer = if per_day >= MANY_ROWS_PER_DAY || per_day * retention_days >= MANY_ROWS {
        reasons.extend(expectations(&usage, partition_by));
        Answer::Yes
    } else if usage.is_analyzed || usage.table_bytes < SMALL_TABLE_BYTES {
        reasons.push(format!(
            "Below {} rows a day and {} within the retention, a nightly DELETE is simpler, and \
             inserts are faster: see docs/alternatives.md.",
            round_number(MANY_ROWS_PER_DAY),
            round_number(MANY_ROWS)
        ));
        Answer::No
    } else {
        reasons.clear();
        Answer::Unknown
    };
    Worth {
        answer,
        reasons,
        usage,
    }
}

fn describe(usage: &Usage, per_day: i64, retention_days: i64) -> Vec<String> {
    let retention = format::count(retention_days, "day");
    let basis = match usage.rows_per_day {
        Some(_) => format!(
            "judging by their times, or {} in {retention}",
            round_number(per_day * retention_days)
        ),
        None => format!("if they are those of {retention}"),
    };
    vec![
        format!(
            "The table has about {}. That is {} a day, {basis}.",
            format::count(round_number(usage.rows), "row"),
            if per_day == 0 {
                "less than 1".into()
            } else {
                round_number(per_day)
            }
        ),
        format!(
            "It has {} now, and its statistics count {}.",
            format::count(round_number(usage.dead_rows), "dead row"),
            format::count(usage.vacuums, "vacuum")
        ),
    ]
}

fn expectations(usage: &Usage, partition_by: PartitionBy) -> Vec<String> {
    let mut lines = vec![
        "Once the old rows have expired, expect no DELETE. Expect almost no vacuum, unless you \
         update rows or have many duplicates."
            .into(),
    ];
    if partition_by == PartitionBy::MessageId {
        lines.push("UUIDv7 ids cause little WAL and few reads in any table.".into());
        return lines;
    }
    let distance = |(minutes, _): &(i64, u8)| (minutes * 60).abs_diff(usage.checkpoint_seconds);
    let nearest = WAL_PERCENT.into_iter().min_by_key(distance);
    lines.push(match nearest.filter(|_| usage.has_full_page_writes) {
        Some((minutes, percent)) => format!(
            "With random keys, expect about {percent} % of this table's WAL, as measured with 7 \
             days, no wal_compression and a checkpoint every {minutes} minutes. Your \
             checkpoint_timeout is {} s.",
            usage.checkpoint_seconds
        ),
        None => "Expect a smaller saving in WAL, because full_page_writes is off.".into(),
    });
    let (fit, reads) = if usage.index_bytes > usage.buffer_bytes {
        (
            "exceed",
            "random keys to read fewer pages, if one day's indexes fit",
        )
    } else {
        ("fit into", "no saving in reads")
    };
    lines.push(format!(
        "The indexes ({}) {fit} shared_buffers ({}), so expect {reads}.",
        format::bytes(usage.index_bytes),
        format::bytes(usage.buffer_bytes)
    ));
    lines.push(
        "Each insert takes more CPU time, and the table more space: see docs/performance.md."
            .into(),
    );
    lines
}

/// `950`, `12,000`, `1.5 million` or `70 million`
fn round_number(number: i64) -> String {
    match number {
        ..10_000 => number.to_string(),
        10_000..999_500 => format!("{},000", (number + 500) / 1_000),
        _ => format!("{} million", (number as f64 / 1e5).round() / 10.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(rows: i64, rows_per_day: Option<i64>) -> Usage {
        Usage {
            rows,
            dead_rows: 0,
            vacuums: 0,
            is_analyzed: true,
            table_bytes: rows * 60,
            index_bytes: rows * 40,
            rows_per_day,
            buffer_bytes: 1_000_000_000,
            checkpoint_seconds: 300,
            has_full_page_writes: true,
        }
    }

    #[test]
    fn the_answer_follows_from_the_rate_and_the_retention() {
        for (rows, per_day, days, answer) in [
            (0, None, 7, Answer::No),
            (50_000_000, Some(999_999), 7, Answer::No),
            (1_000_000, Some(1_000_000), 7, Answer::Yes),
            (1_000_000, Some(200_000), 50, Answer::Yes),
            (7_000_000, None, 7, Answer::Yes),
            (7_000_000, None, 30, Answer::No),
        ] {
            let worth = weigh(usage(rows, per_day), days, PartitionBy::InboxDay);
            assert_eq!(worth.answer, answer, "{:?}", worth.reasons);
        }
    }

    #[test]
    fn a_large_table_without_statistics_is_not_called_small() {
        let usage = Usage {
            rows: 0,
            is_analyzed: false,
            ..usage(70_000_000, None)
        };
        assert_eq!(
            weigh(usage, 7, PartitionBy::InboxDay).answer,
            Answer::Unknown
        );
    }

    #[test]
    fn the_expectations_follow_from_the_settings() {
        let text = |change: fn(&mut Usage), partition_by| {
            let mut usage = usage(70_000_000, None);
            change(&mut usage);
            expectations(&usage, partition_by).concat()
        };
        let by_day = |change| text(change, PartitionBy::InboxDay);
        assert!(by_day(|_| ()).contains("every 5 minutes"));
        assert!(by_day(|usage| usage.checkpoint_seconds = 3_600).contains("every 30 minutes"));
        assert!(!by_day(|usage| usage.has_full_page_writes = false).contains('%'));
        assert!(by_day(|_| ()).contains("fewer pages"));
        assert!(by_day(|usage| usage.buffer_bytes *= 3).contains("no saving in reads"));
        assert!(!text(|_| (), PartitionBy::MessageId).contains('%'));
    }

    #[test]
    fn the_expected_wal_is_the_published_one() {
        let page = include_str!("../../docs/performance.md");
        let mut table = page
            .lines()
            .skip_while(|line| !line.contains("| 5 minutes |"));
        let row = table
            .find(|line| line.contains("**inboxd ÷ nightly"))
            .unwrap();
        for (cell, (_, percent)) in row.split("| ").skip(2).zip(WAL_PERCENT) {
            assert!(cell.starts_with(&format!("0.{percent}")), "{row}");
        }
    }
}
