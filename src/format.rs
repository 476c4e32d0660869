//! Times and durations as people read them.

use chrono::{DateTime, TimeDelta, Utc};

use crate::inbox::Day;

/// `Fri 25 Dec`
pub(crate) fn date(instant: DateTime<Utc>) -> String {
    Day::containing(instant)
        .start()
        .format("%a %-d %b")
        .to_string()
}

/// `3 days`, `5 hours` or `20 minutes`
pub(crate) fn rounded(duration: TimeDelta) -> String {
    let (count, unit) = match (duration.num_seconds() + 30) / 60 {
        minutes if minutes >= 2 * 24 * 60 => (minutes / 24 / 60, "day"),
        minutes if minutes >= 2 * 60 => (minutes / 60, "hour"),
        minutes => (minutes.max(1), "minute"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}
