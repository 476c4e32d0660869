//! The page at `/`: the snapshot as HTML. It is complete without its script, which keeps it current
//! and acts through the API.

use std::cmp::Reverse;

use askama::Template;
use chrono::{DateTime, TimeDelta, Utc};

use crate::{
    format::{bytes, date, rounded},
    health::{
        Problem, Status,
        snapshot::{InboxView, PartitionState, PartitionView, Snapshot},
    },
};

/// Past days that are drawn for an inbox. A retention may be years.
const PAST_DAYS: usize = 14;

#[derive(Template)]
#[template(path = "page.html", config = "src/server/page/askama.toml")]
struct Page<'a> {
    snapshot: &'a Snapshot,
    place: String,
}

/// The page's style.
pub(super) const STYLE: &str = include_str!("page.css");

/// The page's script.
pub(super) const SCRIPT: &str = include_str!("page.js");

/// The page for a snapshot. `place` names the database.
pub(super) fn render(snapshot: &Snapshot, place: String) -> askama::Result<String> {
    Page { snapshot, place }.render()
}

impl Page<'_> {
    fn headline(&self) -> String {
        let problems = &self.snapshot.problems;
        match (self.snapshot.status, problems.len()) {
            (Status::Healthy, _) => "Healthy".into(),
            (Status::Warning, 1) => "1 warning".into(),
            (Status::Warning, count) => format!("{count} warnings"),
            (Status::Failing, _) if self.snapshot.stale => "Database unavailable".into(),
            (Status::Failing, _) => "Failing".into(),
        }
    }

    fn summary(&self) -> String {
        let inboxes = &self.snapshot.inboxes;
        let affected = inboxes
            .iter()
            .filter(|inbox| inbox.status == Status::Failing)
            .count();
        let all = inboxes.len();
        match self.snapshot.observed_at {
            None => "The inboxes have not been read yet.".into(),
            Some(at) if self.snapshot.stale => {
                format!(
                    "{affected} of {all} inboxes affected. Below: the last known state, of {} UTC.",
                    at.format("%H:%M:%S")
                )
            }
            Some(_) if affected > 0 => format!("{affected} of {all} inboxes affected."),
            Some(_) if all == 1 => "The inbox accepts messages.".into(),
            Some(_) => format!("All {all} inboxes accept messages."),
        }
    }

    /// The inboxes with problems first.
    fn inboxes(&self) -> Vec<&InboxView> {
        let mut inboxes: Vec<&InboxView> = self.snapshot.inboxes.iter().collect();
        inboxes.sort_by_key(|inbox| Reverse(inbox.status));
        inboxes
    }

    fn messages(&self) -> String {
        count(&sum(self
            .snapshot
            .inboxes
            .iter()
            .map(|inbox| inbox.new_per_minute)))
    }

    fn duplicates(&self) -> String {
        count(&sum(self
            .snapshot
            .inboxes
            .iter()
            .map(|inbox| inbox.duplicates_per_minute)))
    }

    fn disk(&self) -> String {
        bytes(self.snapshot.inboxes.iter().map(|inbox| inbox.bytes).sum())
    }

    fn total_hour(&self) -> Vec<u64> {
        let hours = self.snapshot.inboxes.iter().map(|inbox| &inbox.last_hour);
        hours.fold(Vec::new(), |mut sum, hour| {
            sum.resize(sum.len().max(hour.len()), 0);
            // The last minute is the same in all.
            sum.iter_mut()
                .rev()
                .zip(hour.iter().rev())
                .for_each(|(sum, minute)| *sum += minute);
            sum
        })
    }

    /// How long partitions are ready in every inbox, and what comes then.
    fn runway(&self) -> (String, String) {
        let shortest = self
            .snapshot
            .inboxes
            .iter()
            .filter_map(|inbox| inbox.runway_seconds)
            .min();
        let (Some(seconds), Some(now)) = (shortest, self.snapshot.observed_at) else {
            return ("–".into(), "partitions ready".into());
        };
        let end = now + TimeDelta::seconds(seconds);
        let is_missing = |partition: &PartitionView| {
            partition.state == PartitionState::Missing
                && partition
                    .from
                    .is_some_and(|from| from >= end - TimeDelta::seconds(1))
        };
        let value = if seconds == 0 {
            "none".into()
        } else {
            rounded(end - now)
        };
        let text = if self
            .snapshot
            .inboxes
            .iter()
            .flat_map(|inbox| &inbox.partitions)
            .any(is_missing)
        {
            format!(
                "partitions ready; {} is missing",
                date(end + TimeDelta::seconds(1))
            )
        } else {
            format!(
                "partitions ready, until {}",
                date(end - TimeDelta::seconds(1))
            )
        };
        (value, text)
    }

    fn next_removal(&self) -> String {
        let partitions = || {
            self.snapshot
                .inboxes
                .iter()
                .flat_map(|inbox| &inbox.partitions)
        };
        let Some(next) = partitions()
            .filter_map(|partition| partition.removal_at)
            .min()
        else {
            return "on disk".into();
        };
        let is_next = |partition: &&PartitionView| {
            partition
                .removal_at
                .is_some_and(|at| date(at) == date(next))
        };
        let freed = partitions()
            .filter(is_next)
            .map(|partition| partition.bytes)
            .sum();
        format!("on disk; next removal {}, {}", date(next), bytes(freed))
    }

    /// What is wrong with an inbox, in a few words.
    fn note(&self, inbox: &InboxView) -> &str {
        let has = |problem: &&Problem| problem.inboxes.contains(&inbox.name);
        self.snapshot
            .problems
            .iter()
            .find(has)
            .map_or("", |problem| &problem.summary)
    }
}

/// The partitions that are drawn, and how many older ones are not.
fn strip(inbox: &InboxView) -> (usize, &[PartitionView]) {
    let is_past = |partition: &&PartitionView| partition.state == PartitionState::Past;
    let hidden = inbox
        .partitions
        .iter()
        .filter(is_past)
        .count()
        .saturating_sub(PAST_DAYS);
    // Whatever is not simply past comes into view with its neighbours.
    let first = inbox
        .partitions
        .iter()
        .position(|partition| !is_past(&partition))
        .unwrap_or_default();
    let hidden = hidden.min(first);
    (hidden, &inbox.partitions[hidden..])
}

/// The points of a line, 110 by 22, with the oldest minute at the left.
fn line(minutes: &[u64]) -> String {
    let highest = minutes.iter().max().copied().unwrap_or_default().max(1);
    let point = |(index, minute): (usize, &u64)| {
        let x = 110.0 * index as f64 / (minutes.len().max(2) - 1) as f64;
        format!(
            "{x:.1},{:.1}",
            20.0 - 18.0 * *minute as f64 / highest as f64
        )
    };
    minutes
        .iter()
        .enumerate()
        .map(point)
        .collect::<Vec<_>>()
        .join(" ")
}

/// The sum of what is known; `None` if nothing is.
fn sum(values: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    values.flatten().reduce(|sum, value| sum + value)
}

/// `3,410`
fn count(count: &Option<u64>) -> String {
    let Some(count) = count else {
        return "–".into();
    };
    let digits = count.to_string();
    let groups: Vec<&str> = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .filter_map(|group| std::str::from_utf8(group).ok())
        .collect();
    groups.join(",")
}

/// `21:24`, or with the date if it was another day.
fn time(instant: &DateTime<Utc>, now: &Option<DateTime<Utc>>) -> String {
    let is_today = now.is_some_and(|now| now.date_naive() == instant.date_naive());
    instant
        .format(if is_today { "%H:%M" } else { "%a %-d %b %H:%M" })
        .to_string()
}
