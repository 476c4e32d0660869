//! The half-open range of time that a partition holds, as instants for both ways to partition.

use chrono::{DateTime, NaiveDateTime, Utc};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::PartitionBy;

/// The time from an inclusive lower to an exclusive upper bound. `None` is unbounded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Range {
    /// The inclusive lower bound.
    pub(crate) from: Option<DateTime<Utc>>,
    /// The exclusive upper bound.
    pub(crate) to: Option<DateTime<Utc>>,
}

impl Range {
    /// A range with two ends.
    pub(crate) fn new(from: DateTime<Utc>, to: DateTime<Utc>) -> Self {
        Self {
            from: Some(from),
            to: Some(to),
        }
    }

    /// Whether the instant is in this range.
    pub(crate) fn contains(&self, instant: DateTime<Utc>) -> bool {
        self.from.is_none_or(|from| from <= instant) && self.to.is_none_or(|to| instant < to)
    }

    /// Whether the whole range lies before an instant.
    pub(crate) fn ends_by(&self, instant: DateTime<Utc>) -> bool {
        self.to.is_some_and(|to| to <= instant)
    }

    /// Reads what `pg_get_expr(relpartbound, oid)` prints with `TimeZone = UTC` and `DateStyle = ISO`.
    ///
    /// Returns `None` for a default partition and for a bound that is neither a time nor a UUID.
    pub(crate) fn parse(bound: &str, partition_by: PartitionBy) -> Option<Self> {
        let inner = bound.strip_prefix("FOR VALUES FROM (")?.strip_suffix(')')?;
        let (from, to) = inner.split_once(") TO (")?;
        Some(Self {
            from: parse_end(from, partition_by)?,
            to: parse_end(to, partition_by)?,
        })
    }

    /// Both ends as SQL literals of the partition key.
    pub(crate) fn literals(&self, partition_by: PartitionBy) -> (String, String) {
        let literal = |end: Option<DateTime<Utc>>, unbounded: &str| {
            end.map_or(unbounded.to_owned(), |end| match partition_by {
                PartitionBy::ProcessedAt => format!("'{}+00'", end.format("%Y-%m-%d %H:%M:%S%.f")),
                PartitionBy::MessageId => format!("'{}'", first_uuid(end)),
            })
        };
        (literal(self.from, "minvalue"), literal(self.to, "maxvalue"))
    }
}

/// One end: `Some(None)` if it is unbounded, `None` if it cannot be read.
fn parse_end(text: &str, partition_by: PartitionBy) -> Option<Option<DateTime<Utc>>> {
    if ["MINVALUE", "MAXVALUE", "'-infinity'", "'infinity'"].contains(&text) {
        return Some(None);
    }
    let value = text.strip_prefix('\'')?.strip_suffix('\'')?;
    let instant = match partition_by {
        PartitionBy::ProcessedAt => {
            NaiveDateTime::parse_from_str(value.strip_suffix("+00")?, "%Y-%m-%d %H:%M:%S%.f")
                .ok()?
                .and_utc()
        }
        PartitionBy::MessageId => {
            let milliseconds = Uuid::try_parse(value).ok()?.as_u128() >> 80;
            DateTime::from_timestamp_millis(i64::try_from(milliseconds).ok()?)?
        }
    };
    Some(Some(instant))
}

/// The lowest UUID with this creation time. A UUIDv7 begins with 48 bits of Unix time in milliseconds (RFC 9562).
pub(crate) fn first_uuid(instant: DateTime<Utc>) -> Uuid {
    let milliseconds = u128::try_from(instant.timestamp_millis()).unwrap_or(0);
    Uuid::from_u128(milliseconds << 80)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(bound: &str) -> Option<Range> {
        Range::parse(bound, PartitionBy::ProcessedAt)
    }

    #[test]
    fn bounds_are_read_as_the_catalog_prints_them() {
        let range =
            read("FOR VALUES FROM ('2026-12-21 15:00:00+00') TO ('2026-12-22 15:00:00+00')")
                .unwrap();
        assert_eq!(
            range.from.unwrap().to_rfc3339(),
            "2026-12-21T15:00:00+00:00"
        );
        let open = read("FOR VALUES FROM (MINVALUE) TO ('2026-12-22 00:00:00.5+00')").unwrap();
        assert!(open.from.is_none() && open.to.is_some());
        assert_eq!(read("DEFAULT"), None);
        assert_eq!(read("FOR VALUES FROM ('a') TO ('b')"), None);
    }

    proptest! {
        #[test]
        fn literals_read_back(from in 0i64..4_000_000_000_000, length in 1i64..4_000_000_000) {
            let at = |milliseconds| DateTime::from_timestamp_millis(milliseconds).unwrap();
            let range = Range::new(at(from), at(from + length));
            for partition_by in [PartitionBy::ProcessedAt, PartitionBy::MessageId] {
                let (from, to) = range.literals(partition_by);
                let printed = format!("FOR VALUES FROM ({from}) TO ({to})");
                prop_assert_eq!(Range::parse(&printed, partition_by), Some(range));
            }
        }
    }
}
