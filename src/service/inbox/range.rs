//! The half-open range of time that a partition holds, whatever the type of the partition key.

use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Day;

/// The lower or upper bound of a partition: `MINVALUE`, a point in time, or `MAXVALUE`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) enum Bound {
    #[default]
    Min,
    At(DateTime<Utc>),
    Max,
}

/// The time from an inclusive lower bound to an exclusive upper bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Range {
    pub(crate) from: Bound,
    pub(crate) to: Bound,
}

impl Bound {
    pub(crate) fn instant(self) -> Option<DateTime<Utc>> {
        match self {
            Self::At(instant) => Some(instant),
            Self::Min | Self::Max => None,
        }
    }

    /// Parses one value of a partition bound: a date, a UUIDv7, `MINVALUE` or `MAXVALUE`.
    fn parse(text: &str) -> Option<Self> {
        let instant = match text.trim_matches('\'') {
            "MINVALUE" | "-infinity" => return Some(Self::Min),
            "MAXVALUE" | "infinity" => return Some(Self::Max),
            value => match Uuid::try_parse(value) {
                Ok(id) => DateTime::from_timestamp_millis((id.as_u128() >> 80).try_into().ok()?)?,
                Err(_) => value.parse::<Day>().ok()?.start(),
            },
        };
        Some(Self::At(instant))
    }
}

/// Formats a bound as a `timestamptz` literal.
impl From<Bound> for String {
    fn from(bound: Bound) -> Self {
        match bound {
            Bound::Min => "-infinity".into(),
            Bound::At(instant) => instant.to_rfc3339(),
            Bound::Max => "infinity".into(),
        }
    }
}

impl TryFrom<String> for Bound {
    type Error = chrono::ParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.as_str() {
            "-infinity" => Ok(Self::Min),
            "infinity" => Ok(Self::Max),
            instant => instant.parse().map(Self::At),
        }
    }
}

impl Range {
    pub(crate) fn new(from: DateTime<Utc>, to: DateTime<Utc>) -> Self {
        Self {
            from: Bound::At(from),
            to: Bound::At(to),
        }
    }

    pub(crate) fn contains(self, instant: DateTime<Utc>) -> bool {
        (self.from..self.to).contains(&Bound::At(instant))
    }

    pub(crate) fn ends_by(self, instant: DateTime<Utc>) -> bool {
        self.to <= Bound::At(instant)
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.from < other.to && other.from < self.to
    }

    /// The first day of the range, or its last day if the range has no lower bound.
    pub(crate) fn day(self) -> Option<Day> {
        let last = self.to.instant().map(|to| to - TimeDelta::microseconds(1));
        self.from.instant().or(last).map(Day::containing)
    }

    /// The days that the range covers. A range that lacks a bound counts as a single day.
    pub(crate) fn days(self) -> impl Iterator<Item = Day> {
        let next = move |day: &Day| {
            self.to
                .instant()
                .and(Some(day.plus(1)))
                .filter(|day| self.contains(day.start()))
        };
        std::iter::successors(self.day(), next)
    }

    /// Parses the output of `pg_get_expr(relpartbound, oid)`. `None` for a default partition.
    pub(crate) fn parse(bound: &str) -> Option<Self> {
        let inner = bound.strip_prefix("FOR VALUES FROM (")?.strip_suffix(')')?;
        let (from, to) = inner.split_once(") TO (")?;
        Some(Self {
            from: Bound::parse(from)?,
            to: Bound::parse(to)?,
        })
    }
}

impl From<Day> for Range {
    fn from(day: Day) -> Self {
        Self::new(day.start(), day.end())
    }
}

/// The lowest UUID for a point in time. A UUIDv7 begins with 48 bits of Unix time in milliseconds.
pub(crate) fn first_uuid(instant: DateTime<Utc>) -> Uuid {
    let milliseconds = u128::try_from(instant.timestamp_millis()).unwrap_or(0);
    Uuid::from_u128(milliseconds << 80)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_read_as_the_catalog_prints_them() {
        let instant = "2026-12-22T00:00:00Z".parse().unwrap();
        for (text, bound) in [
            ("'2026-12-22'", Some(Bound::At(instant))),
            (
                &format!("'{}'", first_uuid(instant)),
                Some(Bound::At(instant)),
            ),
            ("MAXVALUE", Some(Bound::Max)),
            ("'a'", None),
        ] {
            let range = Range::parse(&format!("FOR VALUES FROM (MINVALUE) TO ({text})"));
            assert_eq!(
                range,
                bound.map(|to| Range {
                    from: Bound::Min,
                    to
                }),
                "{text}"
            );
        }
        assert_eq!(Range::parse("DEFAULT"), None);
    }
}
