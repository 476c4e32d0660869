//! Whether a table is large enough to need inboxd. This is advice, and never a refusal.

use serde::{Deserialize, Serialize};

use super::facts::Source;
use crate::service::{
    error::Result,
    format::{self, round_number},
    inbox::{Parent, Policy, Settings},
    postgres::{Session, sql_file},
};

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// An adoption is recommended from this rate on.
const MANY_ROWS_PER_DAY: i64 = 1_000_000;

/// An adoption is recommended from this number of rows within the retention on.
const MANY_ROWS: i64 = 10_000_000;

/// A smaller table has fewer than [`MANY_ROWS_PER_DAY`] rows, whatever its statistics are.
const SMALL_TABLE_BYTES: i64 = 30_000_000;

/// The result of `sql/catalog/usage.sql`.
#[derive(Deserialize)]
struct Usage {
    rows: i64,
    is_analyzed: bool,
    table_bytes: i64,
    /// `None` without the statistics of a time column.
    rows_per_day: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Recommendation {
    #[strum(to_string = "No: at this size you do not need inboxd.")]
    No,
    #[strum(to_string = "Yes, if the cleanup, the vacuum or the WAL of this table is in your way.")]
    Yes,
    #[strum(to_string = "Unknown: the table has no statistics. Run `analyze` on it first.")]
    Unknown,
}

#[derive(Serialize)]
pub(crate) struct Worth {
    #[serde(rename = "answer")]
    pub(crate) recommendation: Recommendation,
    pub(crate) reasons: Vec<String>,
}

/// Assesses whether the table needs inboxd. Returns `None` unless it is an ordinary table.
pub(super) async fn assess(
    session: &mut Session,
    table: &Parent,
    source: &Source,
    settings: &Settings,
) -> Result<Option<Worth>> {
    if source.is_partitioned || !source.is_standalone {
        return Ok(None);
    }

    let usage = session.describe(sql_file!("catalog/usage"), table).await?;
    let retention = settings.apply_to(&Policy::default()).retention;
    // Without a retention, the rows of one day decide.
    let days = retention.map_or(1, |time| time.as_secs().div_ceil(SECONDS_PER_DAY));
    Ok(Some(recommend(usage, days.cast_signed())))
}

/// An adoption is worth it with many rows a day, or with many rows within the retention. Older
/// rows do not count, because one `delete` would remove them for good.
fn recommend(usage: Usage, retention_days: i64) -> Worth {
    // Without the statistics of a time column, assume that the table holds one retention.
    let per_day = usage.rows_per_day.unwrap_or(usage.rows / retention_days);
    let per_retention = per_day * retention_days;
    let size = format!(
        "The table has about {}. That is {} a day, or {} in {}.",
        format::count(round_number(usage.rows), "row"),
        round_number(per_day),
        round_number(per_retention),
        format::count(retention_days, "day"),
    );

    if per_day >= MANY_ROWS_PER_DAY || per_retention >= MANY_ROWS {
        let costs = "docs/performance.md shows what an inbox saves, and what it costs.";
        Worth {
            recommendation: Recommendation::Yes,
            reasons: vec![size, costs.into()],
        }
    } else if usage.is_analyzed || usage.table_bytes < SMALL_TABLE_BYTES {
        let advice =
            "A nightly DELETE is simpler, and inserts are faster: see docs/alternatives.md.";
        Worth {
            recommendation: Recommendation::No,
            reasons: vec![size, advice.into()],
        }
    } else {
        Worth {
            recommendation: Recommendation::Unknown,
            reasons: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_follows_from_the_rate_the_retention_and_the_statistics() {
        for (rows, rows_per_day, days, is_analyzed, expected) in [
            (0, None, 7, true, Recommendation::No),
            (50_000_000, Some(999_999), 7, true, Recommendation::No),
            (1_000_000, Some(1_000_000), 7, true, Recommendation::Yes),
            (1_000_000, Some(200_000), 50, true, Recommendation::Yes),
            (7_000_000, None, 7, true, Recommendation::Yes),
            (7_000_000, None, 30, true, Recommendation::No),
            (0, None, 7, false, Recommendation::Unknown),
        ] {
            let usage = Usage {
                rows,
                is_analyzed,
                table_bytes: 4_000_000_000,
                rows_per_day,
            };
            let worth = recommend(usage, days);
            assert_eq!(worth.recommendation, expected, "{rows} in {days} days");
        }
    }
}
