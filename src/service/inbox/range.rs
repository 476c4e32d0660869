//! The half-open range of time that a partition holds, whatever the type of the partition key.

use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::Day;

/// The first 48 of a UUIDv7's 128 bits are the Unix time in milliseconds.
const BITS_AFTER_TIME: u32 = 80;

/// The highest value that the remaining bits of a UUIDv7 can have.
const HIGHEST_AFTER_TIME: u128 = 0x7fff_bfff_ffff_ffff_ffff;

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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
pub(crate) struct Range {
    /// In JSON, a time in the format of RFC 3339, or `-infinity`.
    #[schema(value_type = String)]
    pub(crate) from: Bound,
    /// In JSON, a time in the format of RFC 3339, or `infinity`.
    #[schema(value_type = String)]
    pub(crate) to: Bound,
}

impl Bound {
    /// The point in time. `None` for `MINVALUE` and `MAXVALUE`.
    pub(crate) fn instant(self) -> Option<DateTime<Utc>> {
        match self {
            Self::At(instant) => Some(instant),
            Self::Min | Self::Max => None,
        }
    }

    /// The time for which a UUID stands as a bound. Some tools end a partition with the highest id
    /// of a millisecond, which stands for the start of the next one.
    fn of_uuid(id: Uuid) -> Option<Self> {
        let is_highest = id.as_u128() % (1 << BITS_AFTER_TIME) >= HIGHEST_AFTER_TIME;
        Some(Self::At(
            time_of_uuid(id)? + TimeDelta::milliseconds(is_highest.into()),
        ))
    }

    /// Parses one value of a partition bound: a date, a UUIDv7, `MINVALUE` or `MAXVALUE`.
    fn parse(text: &str) -> Option<Self> {
        match text {
            "MINVALUE" | "-infinity" => Some(Self::Min),
            "MAXVALUE" | "infinity" => Some(Self::Max),
            value => match Uuid::try_parse(value) {
                Ok(id) => Self::of_uuid(id),
                Err(_) => {
                    let day: Day = value.parse().ok()?;
                    Some(Self::At(day.start()))
                }
            },
        }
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

    /// Whether the whole range lies before `instant`.
    pub(crate) fn ends_by(self, instant: DateTime<Utc>) -> bool {
        self.to <= Bound::At(instant)
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.from < other.to && other.from < self.to
    }

    /// The day that stands for the range: its first day, or its last day if it has no lower bound,
    /// as with an adopted table. `None` if it has neither bound.
    pub(crate) fn day(self) -> Option<Day> {
        match (self.from, self.to) {
            (Bound::At(from), _) => Some(Day::containing(from)),
            // The upper bound is exclusive.
            (_, Bound::At(to)) => Some(Day::containing(to - TimeDelta::microseconds(1))),
            (Bound::Min | Bound::Max, Bound::Min | Bound::Max) => None,
        }
    }

    /// The days that the range covers. A range with only one bound yields just [`Range::day`], and
    /// a range without bounds yields nothing.
    pub(crate) fn days(self) -> impl Iterator<Item = Day> {
        let has_end = self.to.instant().is_some();
        std::iter::successors(self.day(), move |day| {
            let next = day.plus(1);
            (has_end && self.contains(next.start())).then_some(next)
        })
    }

    /// Parses the output of `pg_get_expr(relpartbound, oid)`. `None` for a default partition.
    pub(crate) fn parse(bound: &str) -> Option<Self> {
        let (from, to) = bound_values(bound)?;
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

/// The lower and the upper value in the output of `pg_get_expr(relpartbound, oid)`, without quotes.
pub(super) fn bound_values(bound: &str) -> Option<(&str, &str)> {
    let inner = bound.strip_prefix("FOR VALUES FROM (")?.strip_suffix(')')?;
    let (from, to) = inner.split_once(") TO (")?;
    Some((from.trim_matches('\''), to.trim_matches('\'')))
}

/// The lowest UUIDv7 for a point in time. A time before 1970 counts as 1970.
pub(crate) fn first_uuid(instant: DateTime<Utc>) -> Uuid {
    let milliseconds = u128::try_from(instant.timestamp_millis()).unwrap_or(0);
    Uuid::from_u128(milliseconds << BITS_AFTER_TIME)
}

/// The time in the first 48 bits of a UUIDv7. `None` if it is out of range.
pub(crate) fn time_of_uuid(id: Uuid) -> Option<DateTime<Utc>> {
    let milliseconds = i64::try_from(id.as_u128() >> BITS_AFTER_TIME).ok()?;
    DateTime::from_timestamp_millis(milliseconds)
}

#[cfg(test)]
mod tests {
    use super::{Bound::*, *};
    use crate::service::fixtures::{at, day};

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

    #[test]
    fn a_range_covers_the_days_that_begin_before_its_end() {
        for (from, to, expected) in [
            (At(at(20, 0)), At(at(21, 0)), vec![day(20)]),
            (
                At(at(20, 15)),
                At(at(22, 1)),
                vec![day(20), day(21), day(22)],
            ),
            (Min, At(at(21, 0)), vec![day(20)]),
            (At(at(20, 0)), Max, vec![day(20)]),
            (Min, Max, vec![]),
        ] {
            let days: Vec<_> = Range { from, to }.days().take(9).collect();
            assert_eq!(days, expected, "{from:?} to {to:?}");
        }
    }

    #[test]
    fn ranges_that_only_touch_do_not_overlap() {
        let today = Range::from(day(22));
        for (from, to, overlaps) in [
            (at(21, 0), at(22, 0), false),
            (at(21, 0), at(22, 1), true),
            (at(22, 23), at(24, 0), true),
            (at(23, 0), at(24, 0), false),
        ] {
            assert_eq!(today.overlaps(Range::new(from, to)), overlaps, "{from}");
        }
    }

    #[test]
    fn a_stored_bound_is_read_back() {
        for (bound, text) in [
            (Min, "-infinity"),
            (At(at(22, 0)), "2026-12-22T00:00:00+00:00"),
            (Max, "infinity"),
        ] {
            assert_eq!(String::from(bound), text);
            assert_eq!(Bound::try_from(text.to_owned()), Ok(bound));
        }
    }
}
