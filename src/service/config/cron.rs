//! The cron pattern of the schedule, in UTC. It has five fields, or six with seconds first.

use std::fmt;

use chrono::{DateTime, TimeDelta, Utc};
use croner::parser::{CronParser, Seconds};
use serde::Deserialize;

const DEFAULT_PATTERN: &str = "*/10 * * * *";
const DEFAULT_INTERVAL: TimeDelta = TimeDelta::minutes(10);
const FIELDS_WITHOUT_SECONDS: usize = 5;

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
    let [
        _second,
        _minute,
        _hour,
        day_of_month,
        _month,
        day_of_week,
        ..,
    ] = fields[..]
    else {
        return false;
    };
    !day_of_month.starts_with(['*', '?']) && !day_of_week.starts_with(['*', '?'])
}

/// The first time after `after` at which the pattern fires. `None` if it never does.
fn next_occurrence(cron: &croner::Cron, after: DateTime<Utc>) -> Option<DateTime<Utc>> {
    let is_inclusive = false;
    cron.find_next_occurrence(&after, is_inclusive).ok()
}
