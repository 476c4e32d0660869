//! Whether a table is large enough to need inboxd. This is advice, and never a refusal.

use serde::Serialize;

use super::{facts::Source, memory::Volume, usage::Usage};
use crate::service::{
    format::{self, round_number},
    inbox::{Inbox, PartitionBy},
};

/// An adoption is recommended from this rate on.
const MANY_ROWS_PER_DAY: i64 = 1_000_000;

/// An adoption is recommended from this number of rows within the retention on.
const MANY_ROWS: i64 = 10_000_000;

/// No statistics can show more rows a day than a table has bytes, divided by this. A row takes over
/// 24 bytes, and `usage.sql` counts the table as at least a twelfth of a day.
const MIN_BYTES_PER_DAILY_ROW: i64 = 2;

const UPDATES_CAVEAT: &str = "However, this table's rows are updated. Updates and polls are \
    slower on an inbox, and can cost more than it saves.";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Recommendation {
    #[strum(to_string = "you do not need inboxd for a table of this size.")]
    No,
    #[strum(
        to_string = "use inboxd if this table's cleanup job, vacuum or WAL volume is a problem."
    )]
    Yes,
    #[strum(
        to_string = "use inboxd to reduce this table's vacuum work and WAL volume. To avoid most \
                     of the table's disk reads as well, add memory to shared_buffers."
    )]
    YesWithMoreMemory,
    #[strum(
        to_string = "none, because the table has no statistics, or has outgrown them. Run \
                     `analyze` on the table, and repeat the dry run."
    )]
    Unknown,
    #[serde(rename = "unknown")]
    #[strum(
        to_string = "none, because the table's daily rate is unknown. Consider inboxd from a \
                     million rows a day."
    )]
    UnknownRate,
}

#[derive(Serialize)]
pub(crate) struct Worth {
    #[serde(rename = "answer")]
    pub(crate) recommendation: Recommendation,
    /// A cost that can outweigh the gain.
    caveat: Option<&'static str>,
    pub(crate) reasons: Vec<String>,
}

impl Worth {
    fn new(recommendation: Recommendation, reasons: Vec<String>) -> Self {
        Self {
            recommendation,
            caveat: None,
            reasons,
        }
    }

    pub(crate) fn headline(&self) -> String {
        match self.caveat {
            Some(caveat) => format!("{} {caveat}", self.recommendation),
            None => self.recommendation.to_string(),
        }
    }
}

/// Assesses whether the table needs inboxd. Returns `None` unless it is an ordinary table.
pub(super) fn assess(inbox: &Inbox, source: &Source, usage: &Usage) -> Option<Worth> {
    if source.is_partitioned {
        return None;
    }
    let volume = usage.volume(&inbox.key.names(), inbox.policy().retention?);
    let mut worth = recommend(usage, volume, inbox.partition_by);
    let suggests_gain = !matches!(
        worth.recommendation,
        Recommendation::No | Recommendation::Unknown
    );
    worth.caveat = (suggests_gain && source.is_updated()).then_some(UPDATES_CAVEAT);
    Some(worth)
}

/// An adoption is worth it with many rows a day, or with many rows within the retention. Older
/// rows do not count, because one `delete` would remove them for good.
fn recommend(usage: &Usage, volume: Volume, partition_by: PartitionBy) -> Worth {
    let size = format!(
        "The table has about {}. It receives an estimated {} rows a day, or {} in a retention \
         period of {}.",
        format::count(round_number(usage.rows), "row"),
        round_number(volume.per_day),
        round_number(volume.retained_messages()),
        format::count(volume.retention_days, "day"),
    );

    let is_large =
        |per_day| per_day >= MANY_ROWS_PER_DAY || per_day * volume.retention_days >= MANY_ROWS;
    if !usage.is_analyzed && is_large(usage.table_bytes / MIN_BYTES_PER_DAILY_ROW) {
        Worth::new(Recommendation::Unknown, Vec::new())
    } else if is_large(volume.per_day) {
        let mut reasons = vec![size];
        let mut recommendation = Recommendation::Yes;
        // A UUIDv7 inbox has no filter, and its ids use only the newest pages of the index.
        if partition_by == PartitionBy::InboxDay {
            let memory = weigh_memory(volume, usage.shared_buffers_bytes);
            recommendation = memory.recommendation;
            reasons.extend(memory.reasons);
        }
        reasons.push("See docs/performance.md for what an inbox saves and what it costs.".into());
        Worth::new(recommendation, reasons)
    } else if usage.rate.is_none() && is_large(usage.rows) {
        // A cleanup job may keep the rows of only one day.
        Worth::new(Recommendation::UnknownRate, Vec::new())
    } else {
        let advice = "An ordinary table with a nightly DELETE is simpler, and its inserts are \
                      faster. See docs/alternatives.md.";
        Worth::new(Recommendation::No, vec![size, advice.into()])
    }
}

/// The answer for a table that is large enough. With random keys, an inbox saves vacuum and WAL
/// whatever the memory. It saves most reads if it fits into `shared_buffers`, and the index of an
/// ordinary table does not.
fn weigh_memory(volume: Volume, shared_buffers_bytes: i64) -> Worth {
    let mut reasons = vec![format!(
        "With random message keys, an inbox needs about {} of shared_buffers. This memory caches \
         the index of today's partition and the duplicate filter, a table with hashes of older \
         keys. The server has {} of shared_buffers for all its tables.",
        format::bytes(volume.inbox_bytes()),
        format::bytes(shared_buffers_bytes),
    )];
    if volume.inbox_bytes() > shared_buffers_bytes {
        reasons.push(
            "With far less memory than it needs, an inbox can read more pages than an ordinary \
             table."
                .into(),
        );
        return Worth::new(Recommendation::YesWithMoreMemory, reasons);
    }

    if volume.ordinary_index_bytes() <= shared_buffers_bytes {
        reasons.push(format!(
            "The index of an ordinary table needs about {}, which also fits into shared_buffers. \
             An ordinary table would therefore rarely read its index from disk, so an inbox would \
             mostly save writes and WAL, rather than reads.",
            format::bytes(volume.ordinary_index_bytes()),
        ));
    }
    Worth::new(Recommendation::Yes, reasons)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use super::*;
    use crate::service::{
        adopt::{memory::UUID_BYTES, usage::Rate},
        inbox::Identifier,
    };

    const GIGABYTE: i64 = 1_000_000_000;

    /// An analyzed table of 4 GB without statistics of its columns, on a server with much memory.
    fn usage_of(rows: i64, rows_per_day: Option<i64>) -> Usage {
        Usage {
            rows,
            is_analyzed: true,
            table_bytes: 4 * GIGABYTE,
            rate: rows_per_day.map(|rows_per_day| Rate {
                column: Identifier("received_at".into()),
                rows_per_day,
            }),
            row_bytes: None,
            column_bytes: BTreeMap::new(),
            shared_buffers_bytes: 100 * GIGABYTE,
        }
    }

    #[test]
    fn the_answer_follows_from_the_rate_the_retention_and_the_statistics() {
        for (rows, rows_per_day, days, is_analyzed, expected) in [
            (0, None, 7, true, Recommendation::No),
            (50_000_000, Some(999_999), 7, true, Recommendation::No),
            (1_000_000, Some(1_000_000), 7, true, Recommendation::Yes),
            (1_000_000, Some(200_000), 50, true, Recommendation::Yes),
            (7_000_000, None, 7, true, Recommendation::Yes),
            (7_000_000, None, 30, true, Recommendation::UnknownRate),
            (300_000, None, 30, true, Recommendation::No),
            (0, None, 7, false, Recommendation::Unknown),
            (900_000, None, 7, false, Recommendation::Unknown),
            (50_000_000, None, 7, false, Recommendation::Unknown),
        ] {
            let usage = Usage {
                is_analyzed,
                ..usage_of(rows, rows_per_day)
            };
            let volume = usage.volume(&[], Duration::from_hours(24 * days));
            let worth = recommend(&usage, volume, PartitionBy::InboxDay);
            assert_eq!(worth.recommendation, expected, "{rows} in {days} days");
        }
    }

    #[test]
    fn an_inbox_saves_reads_only_if_it_fits_into_memory_and_the_ordinary_index_does_not() {
        use PartitionBy::{InboxDay, MessageId};
        use Recommendation::{Yes, YesWithMoreMemory};

        // The inbox needs 4.95 GB, and the ordinary index 17.5 GB.
        let volume = Volume {
            per_day: 50_000_000,
            retention_days: 7,
            key_bytes: UUID_BYTES,
        };
        for (gigabytes, partition_by, expected, is_index_in_memory) in [
            (4, InboxDay, YesWithMoreMemory, false),
            (5, InboxDay, Yes, false),
            (18, InboxDay, Yes, true),
            (1, MessageId, Yes, false),
        ] {
            let usage = Usage {
                shared_buffers_bytes: gigabytes * GIGABYTE,
                ..usage_of(volume.retained_messages(), Some(volume.per_day))
            };
            let worth = recommend(&usage, volume, partition_by);
            let reasons = worth.reasons.join(" ");
            assert_eq!(worth.recommendation, expected, "{reasons}");
            assert_eq!(
                reasons.contains("which also fits"),
                is_index_in_memory,
                "{reasons}"
            );
        }
    }
}
