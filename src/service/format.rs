//! Formats times, durations, sizes and counts for people to read. Times are in UTC.

use std::{fmt::Display, time::Duration};

use bytesize::ByteSize;
use chrono::{DateTime, TimeDelta, Utc};

const SECONDS_PER_MINUTE: u64 = 60;
const SECONDS_PER_HOUR: u64 = 3_600;
const HOURS_PER_DAY: u64 = 24;
const SECONDS_PER_DAY: u64 = SECONDS_PER_HOUR * HOURS_PER_DAY;

/// A date that is further from now than this has its year.
const NEAR: TimeDelta = TimeDelta::days(90);

/// Formats a day as `Fri 25 Dec`, or as `Fri 25 Dec 2026` if it is far from `now`.
pub(crate) fn date(instant: DateTime<Utc>, now: DateTime<Utc>) -> String {
    if (instant - now).abs() > NEAR {
        date_with_year(instant)
    } else {
        instant.format("%a %-d %b").to_string()
    }
}

pub(crate) fn date_with_year(instant: DateTime<Utc>) -> String {
    instant.format("%a %-d %b %Y").to_string()
}

/// Formats a time as `Fri 25 Dec 14:30 UTC`, with the year of [`date`].
pub(crate) fn time(instant: DateTime<Utc>, now: DateTime<Utc>) -> String {
    format!("{} {}", date(instant, now), instant.format("%H:%M UTC"))
}

/// Formats a time as `2026-12-25 14:30:05 UTC`, which can be pasted into SQL.
pub(crate) fn timestamp(instant: DateTime<Utc>) -> String {
    instant.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Rounds a duration down to one unit, such as `3 days`, `5 hours` or `20 minutes`. The result is
/// at least `1 minute`.
pub(crate) fn rounded(duration: TimeDelta) -> String {
    // First round to the nearest minute, so that a moment less than three days is still `3 days`.
    let minutes = (duration.num_seconds() + 30) / 60;
    let hours = minutes / 60;
    let days = hours / 24;
    // A unit is used from two on, because `1 day` would be too coarse for 47 hours.
    if days >= 2 {
        count(days, "day")
    } else if hours >= 2 {
        count(hours, "hour")
    } else {
        count(minutes.max(1), "minute")
    }
}

/// Like [`rounded`], but shows a duration under two minutes in seconds: `40 seconds`.
pub(crate) fn elapsed(duration: TimeDelta) -> String {
    let seconds = duration.num_seconds();
    if duration < TimeDelta::minutes(2) {
        count(seconds.max(1), "second")
    } else {
        rounded(duration)
    }
}

/// Formats a number with a singular or plural noun: `1 day`, `2 days`.
pub(crate) fn count(number: impl ToString, noun: &str) -> String {
    let number = number.to_string();
    if number == "1" {
        format!("1 {noun}")
    } else {
        format!("{number} {noun}s")
    }
}

/// Rounds a count: `950`, `12,000`, `1.5 million` or `2 billion`.
pub(crate) fn round_number(number: i64) -> String {
    // A range ends where rounding would reach the next unit.
    match number {
        ..10_000 => number.to_string(),
        10_000..999_500 => format!("{},000", (number + 500) / 1_000),
        999_500..999_950_000 => format!("{} million", (number as f64 / 1e5).round() / 10.0),
        999_950_000.. => format!("{} billion", (number as f64 / 1e8).round() / 10.0),
    }
}

/// Formats a size in decimal units, such as `1.5 GB`. The sign is ignored.
pub(crate) fn bytes(bytes: i64) -> String {
    ByteSize(bytes.unsigned_abs()).display().si().to_string()
}

/// Formats a setting such as the retention in days and smaller units: `60 days`, `1 day 12 hours`
/// or `0 seconds`.
pub(crate) fn duration(duration: Duration) -> String {
    let parts = in_units(duration).map(|(number, unit)| count(number, unit));
    Vec::from_iter(parts).join(" ")
}

/// Like [`duration`], but as the value of a flag: `7d` or `1d12h`.
pub(crate) fn duration_argument(duration: Duration) -> String {
    in_units(duration)
        .map(|(number, unit)| format!("{number}{}", &unit[..1]))
        .collect()
}

/// Splits a duration into the units that it needs, the largest first.
fn in_units(duration: Duration) -> impl Iterator<Item = (u64, &'static str)> {
    let seconds = duration.as_secs();
    let parts = [
        (seconds / SECONDS_PER_DAY, "day"),
        (seconds % SECONDS_PER_DAY / SECONDS_PER_HOUR, "hour"),
        (seconds % SECONDS_PER_HOUR / SECONDS_PER_MINUTE, "minute"),
        (seconds % SECONDS_PER_MINUTE, "second"),
    ];
    let zero = (seconds == 0).then_some((0, "second"));
    parts
        .into_iter()
        .filter(|(number, _)| *number > 0)
        .chain(zero)
}

/// Lists the first three items and counts the rest: `a, b, c and 2 more`.
pub(crate) fn list(items: &[impl Display]) -> String {
    const SHOWN: usize = 3;
    let shown: Vec<String> = items.iter().take(SHOWN).map(ToString::to_string).collect();
    match items.len().saturating_sub(SHOWN) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Lists the items below an empty line and a heading. The text is empty if there are none.
pub(crate) fn bullets(heading: &str, items: &[String]) -> String {
    if items.is_empty() {
        return String::new();
    }
    format!("\n{heading}:\n  - {}\n", items.join("\n  - "))
}

/// Lists all items in parentheses: `(a, b)`.
pub(crate) fn tuple(items: &[impl Display]) -> String {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    format!("({})", items.join(", "))
}

/// Formats the flag `--inbox public.inbox`, quoted so that it can be pasted into a shell.
pub(crate) fn inbox_flag(inbox: impl Display) -> String {
    format!("--inbox {}", shell_word(&inbox.to_string()))
}

/// Points to the table that an operator has probably meant. Without quotes, a name is read in lower
/// case and split at a dot, as in SQL, and a shell removes unprotected quotes.
pub(crate) fn quoting_hint(table: impl Display) -> String {
    let flag = inbox_flag(&table);
    format!("There is {table}, whose name needs double quotes. In a shell, write {flag}")
}

/// Quotes text, if necessary, so that a shell reads it as one argument.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = text
        .chars()
        .all(|c| c.is_alphanumeric() || "_.-/=".contains(c));
    if is_plain && !text.is_empty() {
        text.into()
    } else if printable(text) == text {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        // Within `$'…'`, a shell turns the escapes back into their characters.
        let quoted = text.replace('\\', r"\\").replace('\'', r"\'");
        format!("$'{}'", one_line(&quoted))
    }
}

/// Escapes the characters with which a name or another user's text could control a terminal. Line
/// breaks and tabs stay. JSON reads the escapes as the same characters.
pub(crate) fn printable(text: &str) -> String {
    escape(text, |character| matches!(character, '\n' | '\t'))
}

/// Like [`printable`], but also escapes line breaks and tabs, which could forge a line or a column.
pub(crate) fn one_line(text: impl Display) -> String {
    escape(&text.to_string(), |_| false)
}

fn escape(text: &str, is_allowed: impl Fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !character.is_control() || is_allowed(character) => escaped.push(character),
            '\n' => escaped += r"\n",
            _ => escaped += &format!(r"\u{:04x}", u32::from(character)),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_has_its_year_if_it_is_far_from_now() {
        let now: DateTime<Utc> = "2026-12-22T12:00:00Z".parse().unwrap();
        for (days, expected) in [
            (14, "Tue 5 Jan 12:00 UTC"),
            (364, "Tue 21 Dec 2027 12:00 UTC"),
            (-350, "Tue 6 Jan 2026 12:00 UTC"),
        ] {
            assert_eq!(time(now + TimeDelta::days(days), now), expected);
        }
    }
}
