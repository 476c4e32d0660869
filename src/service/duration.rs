//! Durations as text, such as `7d` or `1h 30m`. Fields use
//! `#[serde(with = "crate::service::duration")]`.
//!
//! `humantime` 2.4 panics on a total just above `u64::MAX` seconds, so long input is refused first.

use std::time::Duration;

pub(crate) use humantime_serde::serialize;
use humantime_serde::{Serde, re::humantime::parse_duration};
use serde::{
    Deserialize, Deserializer,
    de::{Error, Unexpected},
};
use serde_json::Value;

/// These limits keep a parsed duration below 10^11 years, far from where `humantime` panics.
const MAX_TEXT_BYTES: usize = 100;
const MAX_DIGITS: usize = 10;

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
