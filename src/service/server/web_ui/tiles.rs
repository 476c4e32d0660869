//! The tiles at the top of the web UI, with the key figures of one inbox or of all inboxes.

use std::ops::Add;

use chrono::{DateTime, TimeDelta, Utc};

use super::text::{DASH, number, size};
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
    /// The values of the tile's chart. Empty if it has none.
    pub(super) minutes: Vec<u64>,
}

pub(super) fn tiles(inboxes: &[InboxView], now: &Option<DateTime<Utc>>) -> [Tile; 5] {
    [
        new_messages_tile(inboxes),
        duplicates_tile(inboxes),
        runway_tile(inboxes, *now),
        disk_tile(inboxes, *now),
        dead_rows_tile(inboxes),
    ]
}

fn new_messages_tile(inboxes: &[InboxView]) -> Tile {
    Tile {
        value: number(&sum(inboxes, |inbox| inbox.new_per_minute)),
        label: "new messages / min".into(),
        unknown: why_unknown(inboxes, Measure::NewPerMinute),
        minutes: total_messages_per_minute(inboxes),
    }
}

fn duplicates_tile(inboxes: &[InboxView]) -> Tile {
    Tile {
        value: number(&sum(inboxes, |inbox| inbox.duplicates_per_minute)),
        label: "duplicates skipped / min".into(),
        unknown: why_unknown(inboxes, Measure::DuplicatesPerMinute),
        ..Tile::default()
    }
}

/// Shows how long it is until the first inbox runs out of partitions.
fn runway_tile(inboxes: &[InboxView], now: Option<DateTime<Utc>>) -> Tile {
    let shortest = inboxes
        .iter()
        .filter_map(|inbox| inbox.runway_seconds)
        .min();
    let (Some(seconds), Some(now)) = (shortest, now) else {
        return Tile {
            value: DASH.into(),
            label: "time until partitions run out".into(),
            // The runway has no measure of its own, so it takes the reason of the size.
            unknown: why_unknown(inboxes, Measure::Bytes),
            ..Tile::default()
        };
    };

    let runway = TimeDelta::seconds(seconds);
    let value = if runway.is_zero() {
        "0 days".into()
    } else {
        format::rounded(runway)
    };
    Tile {
        value,
        label: runway_label(inboxes, now + runway, now),
        ..Tile::default()
    }
}

/// Names the missing partition that ends the runway, or else the last day that has a partition.
fn runway_label(inboxes: &[InboxView], end: DateTime<Utc>, now: DateTime<Utc>) -> String {
    // The runway is rounded to seconds, so `end` is up to a second away from midnight.
    let before_end = end - TimeDelta::seconds(1);
    let after_end = end + TimeDelta::seconds(1);

    let is_partition_missing = partitions(inboxes)
        .filter(|partition| partition.state == PartitionState::Missing)
        .any(|partition| partition.from.is_some_and(|from| from >= before_end));
    if is_partition_missing {
        format!(
            "of partitions left; no partition for {}",
            date(after_end, now)
        )
    } else {
        format!("of partitions left, until {}", date(before_end, now))
    }
}

/// Shows the size on disk, and how much the next removal frees.
fn disk_tile(inboxes: &[InboxView], now: Option<DateTime<Utc>>) -> Tile {
    let label = match partitions(inboxes).filter_map(removal_day).min().zip(now) {
        Some((day, now)) => {
            let freed = format::bytes(bytes_removed_on(inboxes, day));
            format!(
                "on disk; {freed} to be removed on {} or later",
                date(day.start(), now)
            )
        }
        None => "on disk".into(),
    };
    Tile {
        value: size(&sum(inboxes, |inbox| inbox.bytes)),
        label,
        unknown: why_unknown(inboxes, Measure::Bytes),
        ..Tile::default()
    }
}

fn dead_rows_tile(inboxes: &[InboxView]) -> Tile {
    let label = match sum(inboxes, |inbox| inbox.vacuums) {
        Some(vacuums) => format!("dead rows; {} so far", format::count(vacuums, "vacuum")),
        None => "dead rows".into(),
    };
    Tile {
        value: number(&sum(inboxes, |inbox| inbox.dead_rows)),
        label,
        unknown: why_unknown(inboxes, Measure::DeadRows),
        ..Tile::default()
    }
}

/// Sums a field over the inboxes for which it is known. Returns `None` if it is known for none.
pub(super) fn sum<T: Add<Output = T>>(
    inboxes: &[InboxView],
    field: fn(&InboxView) -> Option<T>,
) -> Option<T> {
    inboxes.iter().filter_map(field).reduce(T::add)
}

fn why_unknown(inboxes: &[InboxView], measure: Measure) -> Option<&'static str> {
    inboxes
        .iter()
        .find_map(|inbox| inbox.unknown.get(&measure).copied())
}

/// Adds up the messages per minute of all inboxes, the oldest minute first. The lists can differ in
/// length, and all end at the present.
fn total_messages_per_minute(inboxes: &[InboxView]) -> Vec<u64> {
    let longest = inboxes.iter().map(|inbox| inbox.last_hour.len()).max();
    let mut totals = vec![0; longest.unwrap_or_default()];

    for inbox in inboxes {
        let newest_first = inbox.last_hour.iter().rev();
        for (total, messages) in totals.iter_mut().rev().zip(newest_first) {
            *total += messages;
        }
    }
    totals
}

fn partitions(inboxes: &[InboxView]) -> impl Iterator<Item = &PartitionView> {
    inboxes.iter().flat_map(|inbox| &inbox.partitions)
}

fn removal_day(partition: &PartitionView) -> Option<Day> {
    partition.removal_at.map(Day::containing)
}

fn bytes_removed_on(inboxes: &[InboxView], day: Day) -> i64 {
    partitions(inboxes)
        .filter(|partition| removal_day(partition) == Some(day))
        .filter_map(|partition| partition.bytes)
        .sum()
}
