//! UTC calendar days. An inbox has one partition for each day.

use std::{fmt, str::FromStr};

use chrono::{DateTime, Days, NaiveDate, NaiveTime, Utc};
use serde_with::{DeserializeFromStr, SerializeDisplay};

/// A UTC calendar day, written `YYYY-MM-DD`.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    SerializeDisplay,
    DeserializeFromStr,
)]
pub(crate) struct Day(NaiveDate);

impl Day {
    pub(crate) fn containing(instant: DateTime<Utc>) -> Self {
        Self(instant.date_naive())
    }

    /// Adds a number of days, which may be negative. Saturates instead of overflowing.
    pub(crate) fn plus(self, days: i64) -> Self {
        let distance = Days::new(days.unsigned_abs());
        if days < 0 {
            Self(self.0.checked_sub_days(distance).unwrap_or(NaiveDate::MIN))
        } else {
            Self(self.0.checked_add_days(distance).unwrap_or(NaiveDate::MAX))
        }
    }

    /// 00:00 UTC of this day, the inclusive lower bound of its partition.
    pub(crate) fn start(self) -> DateTime<Utc> {
        self.0.and_time(NaiveTime::MIN).and_utc()
    }

    /// 00:00 UTC of the next day, the exclusive upper bound of its partition.
    pub(crate) fn end(self) -> DateTime<Utc> {
        self.plus(1).start()
    }

    /// The number of days since 1970-01-01.
    pub(crate) fn number(self) -> i64 {
        (self.start() - DateTime::UNIX_EPOCH).num_days()
    }

    /// The day as it is written in the name of a partition: `2026_12_22`.
    pub(crate) fn underscored(self) -> String {
        self.0.format("%Y_%m_%d").to_string()
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.format("%Y-%m-%d"))
    }
}

impl FromStr for Day {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match NaiveDate::parse_from_str(text, "%Y-%m-%d").map(Self) {
            // chrono also accepts other spellings, such as `2026-1-1`.
            Ok(day) if day.to_string() == text => Ok(day),
            Ok(_) | Err(_) => Err("not a valid date; write it as YYYY-MM-DD"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn year_ends_and_leap_days_have_exact_names_and_bounds() {
        for (day, next) in [
            ("2026-12-31", "2027_01_01"),
            ("2027-02-28", "2027_03_01"),
            ("2028-02-28", "2028_02_29"),
            ("2100-02-28", "2100_03_01"),
        ] {
            let day: Day = day.parse().unwrap();
            assert_eq!(day.plus(1).underscored(), next);
            assert_eq!(day.end(), day.plus(1).start());
            assert_eq!(
                Day::containing(day.end() - chrono::TimeDelta::nanoseconds(1)),
                day
            );
            assert_eq!(Day::containing(day.end()), day.plus(1));
        }
    }

    #[test]
    fn only_the_exact_form_is_a_day() {
        for text in [
            "2026-1-01",
            "2026-02-29",
            "26-01-01",
            "2026-01-01 ",
            "+2026-01-01",
        ] {
            assert!(text.parse::<Day>().is_err(), "{text}");
        }
    }

    #[test]
    fn days_are_numbered_from_1970() {
        let day: Day = "1970-02-01".parse().unwrap();
        assert_eq!(day.number(), 31);
        assert_eq!(day.plus(-32).number(), -1);
    }
}
