//! Durations as text, such as `7d` or `1h 30m`. Fields use
//! `#[serde(with = "crate::service::duration")]`.
//!
//! `humantime` 2.4 panics on a total just above `u64::MAX` seconds, so long input is refused first.

use std::time::Duration;

use humantime_serde::{
    Serde,
    re::humantime::{format_duration, parse_duration},
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, Unexpected},
};
use serde_json::Value;

/// These limits keep a parsed duration below 10^11 years, far from where `humantime` panics.
const MAX_TEXT_BYTES: usize = 100;
const MAX_DIGITS: usize = 10;

const DAY: Duration = Duration::from_hours(24);

/// Serializes a `Duration` or an `Option<Duration>` in days and smaller units, as in `90days 12h`.
pub(crate) fn serialize<T, S>(duration: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Into<Option<Duration>> + Copy,
    S: Serializer,
{
    (*duration).into().map(to_text).serialize(serializer)
}

fn to_text(duration: Duration) -> String {
    let days = duration.as_secs() / DAY.as_secs();
    let rest = duration - Duration::from_secs(days * DAY.as_secs());
    match days {
        0 | 1 => format_duration(duration).to_string(),
        _ if rest.is_zero() => format!("{days}days"),
        _ => format!("{days}days {}", format_duration(rest)),
    }
}

/// Parses text such as `36h`. The error does not quote the text, which may be a misplaced secret.
pub(crate) fn parse(text: &str) -> Result<Duration, &'static str> {
    const EXPECTED: &str = "expected a duration such as 50ms, 36h or 7d";
    if is_too_long(text) {
        return Err(EXPECTED);
    }
    parse_duration(text).map_err(|_| EXPECTED)
}

/// Whether the text, or a number in it, is long enough that `humantime` could panic.
fn is_too_long(text: &str) -> bool {
    let has_long_number = text
        .split(char::is_alphabetic)
        .any(|number| number.bytes().filter(u8::is_ascii_digit).count() > MAX_DIGITS);
    text.len() > MAX_TEXT_BYTES || has_long_number
}

/// Deserializes a `Duration` or an `Option<Duration>` from text such as `36h`.
pub(crate) fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    Serde<T>: Deserialize<'de>,
    D: Deserializer<'de>,
{
    let value = Value::deserialize(deserializer)?;
    let unexpected = match &value {
        // Invalid text is refused here, because `humantime` could panic on it.
        Value::String(text) if parse(text).is_err() => Unexpected::Str(text),
        Value::String(_) | Value::Null => {
            return humantime_serde::deserialize(value).map_err(Error::custom);
        }
        _ => Unexpected::Other("a value without a unit"),
    };
    let expected = r#"a duration such as "36h" or "7d""#;
    Err(Error::invalid_value(unexpected, &expected))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::format;

    #[test]
    fn a_duration_is_printed_in_days_and_smaller_units_and_accepted_as_printed() {
        for (input, in_json, in_words) in [
            ("0s", "0s", "0 seconds"),
            ("60s", "1m", "1 minute"),
            ("24h", "1day", "1 day"),
            ("36h", "1day 12h", "1 day 12 hours"),
            ("90d", "90days", "90 days"),
            ("1y", "365days 6h", "365 days 6 hours"),
            (
                "1M",
                "30days 10h 33m 36s",
                "30 days 10 hours 33 minutes 36 seconds",
            ),
        ] {
            let duration = parse(input).unwrap();
            assert_eq!(to_text(duration), in_json);
            assert_eq!(format::duration(duration), in_words);
            let in_flag = format::duration_argument(duration);
            assert_eq!([in_json, in_words, &in_flag].map(parse), [Ok(duration); 3]);
        }
    }
}
