//! The cron pattern of the schedule, in UTC. It has five fields, or six with seconds first.

use std::{fmt, time::Duration};

use chrono::{DateTime, SubsecRound, TimeDelta, Utc};
use croner::parser::{CronParser, Seconds};
use serde::Deserialize;

const DEFAULT_PATTERN: &str = "*/10 * * * *";
const DEFAULT_INTERVAL: TimeDelta = TimeDelta::minutes(10);
const FIELDS_WITHOUT_SECONDS: usize = 5;

/// The search for the longest interval covers this period, and advances by at least one stride.
const SEARCH_PERIOD: TimeDelta = TimeDelta::days(366);
const SEARCH_STRIDE: TimeDelta = TimeDelta::hours(6);

/// A parsed cron pattern. A pattern that never fires, such as 31 February, is refused.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Cron {
    text: String,
    cron: croner::Cron,
}

impl Cron {
    /// Returns the pattern with a field for seconds, which tokio-cron-scheduler requires.
    pub(crate) fn pattern_with_seconds(&self) -> String {
        with_seconds(&self.text)
    }

    /// Whether the pattern has fired in the last ten minutes. The default pattern always has.
    pub(crate) fn has_just_fired(&self, now: DateTime<Utc>) -> bool {
        let next = self.next_after(now - DEFAULT_INTERVAL);
        next.is_some_and(|next| next <= now)
    }

    pub(crate) fn next_after(&self, instant: DateTime<Utc>) -> Option<DateTime<Utc>> {
        next_occurrence(&self.cron, instant)
    }

    /// The next time of the schedule at which maintenance is not paused.
    pub(crate) fn next_run(
        &self,
        now: DateTime<Utc>,
        paused_until: Option<DateTime<Utc>>,
    ) -> Option<DateTime<Utc>> {
        let last_paused = paused_until.map_or(now, |until| until - TimeDelta::nanoseconds(1));
        self.next_after(now.max(last_paused).trunc_subsecs(0))
    }

    /// The longest time between two runs in the coming year. If the pattern can fire twice within
    /// [`SEARCH_STRIDE`], the result may be too short by up to that time.
    pub(crate) fn longest_interval(&self, now: DateTime<Utc>) -> Duration {
        let mut longest = TimeDelta::zero();
        let mut from = now;
        while from < now + SEARCH_PERIOD
            && let Some(next) = self.next_after(from)
        {
            longest = longest.max(next - from);
            from = next.max(from + SEARCH_STRIDE);
        }
        longest.to_std().unwrap_or_default()
    }
}

impl TryFrom<String> for Cron {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // These are the options of tokio-cron-scheduler, so that both compute the same times. With
        // `dom_and_dow`, a day must match both the day of the month and the weekday.
        let parser = CronParser::builder()
            .seconds(Seconds::Required)
            .dom_and_dow(true)
            .build();
        let invalid = |reason| {
            format!(
                "the value {reason}: use a pattern such as \"{DEFAULT_PATTERN}\" (every ten \
                 minutes)"
            )
        };
        // The schedule would end with its last year.
        if text.split_whitespace().count() > FIELDS_WITHOUT_SECONDS + 1 {
            return Err(invalid(
                "has more than six fields, but a year is not supported",
            ));
        }
        let cron = parser
            .parse(&with_seconds(&text))
            .map_err(|_| invalid("is not a valid cron pattern"))?;
        if restricts_both_day_fields(&text) {
            return Err(
                "the pattern restricts both the day of the month and the day of the week. \
                 Standard cron runs when either field matches, but inboxd would run only when \
                 both match. Set one of the two fields to *"
                    .into(),
            );
        }
        if next_occurrence(&cron, DateTime::UNIX_EPOCH).is_none() {
            return Err(invalid("never matches any date"));
        }
        Ok(Self { text, cron })
    }
}

impl Default for Cron {
    #[expect(clippy::expect_used, reason = "a constant that a test reads")]
    fn default() -> Self {
        Self::try_from(DEFAULT_PATTERN.to_owned()).expect("a valid pattern")
    }
}

impl fmt::Display for Cron {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Puts a field for second 0 before a pattern of five fields. Any other pattern stays as it is.
fn with_seconds(pattern: &str) -> String {
    if pattern.split_whitespace().count() == FIELDS_WITHOUT_SECONDS {
        format!("0 {pattern}")
    } else {
        pattern.to_owned()
    }
}

/// Whether standard cron would read the pattern differently. If either day field begins with `*`,
/// it too requires that both match.
fn restricts_both_day_fields(pattern: &str) -> bool {
    let pattern = with_seconds(pattern);
    let fields: Vec<&str> = pattern.split_whitespace().collect();
    let [_second, _minute, _hour, day_of_month, _month, day_of_week] = fields[..] else {
        return false;
    };
    !day_of_month.starts_with(['*', '?']) && !day_of_week.starts_with(['*', '?'])
}

/// The first time after `after` at which the pattern fires. `None` if it never does.
fn next_occurrence(cron: &croner::Cron, after: DateTime<Utc>) -> Option<DateTime<Utc>> {
    let is_inclusive = false;
    cron.find_next_occurrence(&after, is_inclusive).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    #[test]
    fn the_next_run_is_the_first_time_of_the_schedule_outside_a_pause() {
        let now = at(22, 12) + Duration::from_millis(1500);
        for (pattern, paused_until, expected) in [
            (DEFAULT_PATTERN, None, at(22, 12) + HOUR / 6),
            ("0 3 * * *", None, at(23, 3)),
            ("0 3 * * *", Some(at(20, 0)), at(23, 3)),
            ("0 3 * * *", Some(at(24, 3)), at(24, 3)),
            ("0 3 * * *", Some(at(24, 4)), at(25, 3)),
        ] {
            let cron = Cron::try_from(pattern.to_owned()).unwrap();
            assert_eq!(cron.next_run(now, paused_until), Some(expected));
        }
    }

    #[test]
    fn the_longest_interval_of_a_schedule_includes_weekends_and_long_months() {
        for (pattern, expected) in [
            (DEFAULT_PATTERN, HOUR / 6),
            ("0 15 * * *", DAY),
            ("0 3 * * 1-5", 3 * DAY),
            ("0 3 * * 0", 7 * DAY),
            ("0 3 1 * *", 31 * DAY),
            ("0 3 1 1 *", 365 * DAY),
        ] {
            let cron = Cron::try_from(pattern.to_owned()).unwrap();
            assert_eq!(cron.longest_interval(at(22, 12)), expected, "{pattern}");
        }
    }
}
