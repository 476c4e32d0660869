//! The tiles at the top of the web page, with the key figures of one inbox or of all inboxes.

use chrono::{DateTime, TimeDelta, Utc};

use super::text::{number, size};
use crate::service::{
    format::{self, date},
    health::{InboxView, Measure, PartitionState, PartitionView},
    inbox::Day,
};

#[derive(Default)]
pub(super) struct Tile {
    pub(super) value: String,
    pub(super) label: String,
    /// The reason why this figure is unknown for at least one of the inboxes.
    pub(super) unknown: Option<&'static str>,
    pub(super) minutes: Vec<u64>,
}

pub(super) fn tiles(inboxes: &[InboxView], now: &Option<DateTime<Utc>>) -> [Tile; 5] {
    let tile = |measure: Measure, value, label: &str| Tile {
        value,
        label: label.into(),
        unknown: inboxes
            .iter()
            .find_map(|inbox| inbox.unknown.get(&measure).copied()),
        minutes: Vec::new(),
    };
    let new = number(&sum(inboxes, |inbox| inbox.new_per_minute));
    let duplicates = number(&sum(inboxes, |inbox| inbox.duplicates_per_minute));
    let vacuums = sum(inboxes, |inbox| inbox.vacuums);
    let vacuums = vacuums.map(|count| format!("dead rows; {}", format::count(count, "vacuum")));
    let bytes = size(&sum(inboxes, |inbox| inbox.bytes));
    let dead_rows = number(&sum(inboxes, |inbox| inbox.dead_rows));
    let runway = now.and_then(|now| runway(inboxes, now));
    [
        Tile {
            minutes: last_hour(inboxes),
            ..tile(Measure::NewPerMinute, new, "new messages / min")
        },
        tile(
            Measure::DuplicatesPerMinute,
            duplicates,
            "duplicates skipped / min",
        ),
        runway.unwrap_or(tile(Measure::Bytes, "–".into(), "partitions ready")),
        tile(Measure::Bytes, bytes, &next_removal(inboxes)),
        tile(
            Measure::DeadRows,
            dead_rows,
            vacuums.as_deref().unwrap_or("dead rows"),
        ),
    ]
}

/// Sums a field over the inboxes for which it is known. Returns `None` if it is known for none.
pub(super) fn sum<T: std::ops::Add<Output = T>>(
    inboxes: &[InboxView],
    field: fn(&InboxView) -> Option<T>,
) -> Option<T> {
    inboxes.iter().filter_map(field).reduce(T::add)
}

fn last_hour(inboxes: &[InboxView]) -> Vec<u64> {
    let hours = || inboxes.iter().map(|inbox| &inbox.last_hour);
    let minutes = hours().map(Vec::len).max().unwrap_or_default();
    let total = |ago| hours().filter_map(|hour| hour.iter().nth_back(ago)).sum();
    (0..minutes).rev().map(total).collect()
}

fn days(inboxes: &[InboxView]) -> impl Iterator<Item = &PartitionView> {
    inboxes.iter().flat_map(|inbox| &inbox.partitions)
}

/// Builds the tile that shows how long it is until the first inbox runs out of partitions.
fn runway(inboxes: &[InboxView], now: DateTime<Utc>) -> Option<Tile> {
    const SECOND: TimeDelta = TimeDelta::seconds(1);
    let seconds = inboxes.iter().filter_map(|one| one.runway_seconds).min()?;
    let end = now + TimeDelta::seconds(seconds);
    let is_missing = |day: &PartitionView| {
        day.state == PartitionState::Missing && day.from >= Some(end - SECOND)
    };
    Some(Tile {
        value: if seconds == 0 {
            "none".into()
        } else {
            format::rounded(end - now)
        },
        label: if days(inboxes).any(is_missing) {
            format!("partitions ready; {} is missing", date(end + SECOND))
        } else {
            format!("partitions ready, until {}", date(end - SECOND))
        },
        ..Tile::default()
    })
}

fn next_removal(inboxes: &[InboxView]) -> String {
    let removal_day = |day: &PartitionView| day.removal_at.map(Day::containing);
    let Some(next) = days(inboxes).filter_map(removal_day).min() else {
        return "on disk".into();
    };
    let removed = days(inboxes).filter(|day| removal_day(day) == Some(next));
    let freed = format::bytes(removed.filter_map(|day| day.bytes).sum());
    format!("on disk; next removal {}, {freed}", date(next.start()))
}
