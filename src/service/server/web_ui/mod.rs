//! The HTML templates of the web UI, and their data. Pages are rendered on the server. `page.js`
//! only refreshes them, and sends button clicks to the API.

mod databases;
mod text;
mod tiles;

use std::{cmp::Reverse, sync::Arc};

use askama::Template;
use chrono::{DateTime, Utc};
use serde_json::json;
use strum::VariantArray;

pub(super) use self::databases::DatabasesPage;
use self::{
    text::{number, polyline, size, unquoted, url_encode},
    tiles::{Tile, tiles},
};
use crate::service::{
    commands::{
        acknowledge::ACKNOWLEDGE,
        hold::{HOLD, RELEASE},
        message::FORGET,
        pause::{self, PAUSE, RESUME},
        policy::override_warning,
        runs::{RUN, RunReport, describe_step},
    },
    format,
    health::{InboxView, PartitionState, PartitionView, Problem, Snapshot, Status},
    inbox::{Day, QualifiedName},
    postgres::{Event, messages::Message, store::runs::StepOutcome},
};

pub(super) const STYLE: &str = include_str!("page.css");
pub(super) const SCRIPT: &str = include_str!("page.js");

/// The overview draws only this many past partitions per inbox, because a retention can be years
/// long.
const PAST_PARTITIONS: usize = 14;

/// No bar is lower than this, so that an empty partition is visible.
const MIN_BAR_PERCENT: i64 = 3;

const NO_INBOX: &str = "No inbox was found in this database.";

/// The data of `layout.html`, which all views share.
pub(super) struct Frame {
    pub(super) snapshot: Arc<Snapshot>,
    /// When the content of the page was read.
    pub(super) as_of: DateTime<Utc>,
    pub(super) database: String,
    pub(super) is_one_of_many: bool,
    /// Whether the page has buttons. A read token may not use them.
    pub(super) may_change: bool,
    /// Why this client may read neither messages nor the history. `None` if it may.
    pub(super) refusal: Option<String>,
}

#[derive(Template)]
#[template(
    path = "overview.html",
    config = "src/service/server/web_ui/askama.toml"
)]
pub(super) struct OverviewPage<'a> {
    pub(super) frame: &'a Frame,
}

#[derive(Template)]
#[template(path = "inbox.html", config = "src/service/server/web_ui/askama.toml")]
pub(super) struct InboxPage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) inbox: InboxView,
}

#[derive(Template)]
#[template(
    path = "message.html",
    config = "src/service/server/web_ui/askama.toml"
)]
pub(super) struct MessagePage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) inbox: Option<QualifiedName>,
    pub(super) key: Vec<String>,
    pub(super) result: Result<Vec<FoundMessage>, String>,
}

/// A message in one inbox.
pub(super) struct FoundMessage {
    pub(super) inbox: QualifiedName,
    pub(super) rows: Vec<Message>,
    /// Why it cannot be forgotten. `None` if it can, or if the page has no buttons.
    pub(super) refusal: Option<String>,
}

#[derive(Template)]
#[template(
    path = "history.html",
    config = "src/service/server/web_ui/askama.toml"
)]
pub(super) struct HistoryPage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) inbox: Option<QualifiedName>,
    pub(super) events: Vec<Event>,
    pub(super) older: Option<i64>,
}

#[derive(Template)]
#[template(path = "run.html", config = "src/service/server/web_ui/askama.toml")]
pub(super) struct RunPage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) report: RunReport,
}

#[derive(Template)]
#[template(path = "error.html", config = "src/service/server/web_ui/askama.toml")]
pub(super) struct ErrorPage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) text: String,
}

#[derive(Template)]
#[template(
    path = "unanswered.html",
    config = "src/service/server/web_ui/askama.toml"
)]
pub(super) struct UnansweredPage<'a> {
    pub(super) path: &'a str,
    /// The address of the overview, relative to `path`.
    pub(super) root: String,
    /// Whether the client lacks access, so that the overview would refuse it too.
    pub(super) is_refusal: bool,
    pub(super) status: &'a str,
    pub(super) text: String,
}

struct SearchForm {
    inbox: Option<QualifiedName>,
    /// One input field for each column of the longest key among the searched inboxes.
    fields: Vec<Field>,
}

struct Field {
    label: String,
    value: String,
}

impl Frame {
    fn headline(&self) -> String {
        let problems = &self.snapshot.problems;
        match (self.snapshot.status, problems.len()) {
            (Status::Healthy, _) if self.snapshot.untested.is_empty() => "Healthy".into(),
            (Status::Healthy, _) => "Healthy, but untested".into(),
            (Status::Warning, 1) => "1 warning".into(),
            (Status::Warning, count) => format!("{count} warnings"),
            (Status::Failing, _) if self.is_new_database() => "No inbox yet".into(),
            (Status::Failing, _) if self.snapshot.stale => "Database unavailable".into(),
            (Status::Failing, _) => "Failing".into(),
        }
    }

    fn is_new_database(&self) -> bool {
        // The overview of all databases has their problems, but is never stale.
        self.snapshot.stale && self.snapshot.problems.iter().any(Problem::is_new_database)
    }

    /// The partitions that a run would remove if somebody requested it now, each with its inbox.
    fn due_removals(&self) -> Vec<(&InboxView, &PartitionView)> {
        if self.snapshot.stale || self.snapshot.paused.is_some() {
            return Vec::new();
        }
        let mut removals = Vec::new();
        for inbox in &self.snapshot.inboxes {
            let due = inbox.partitions.iter().filter(|it| it.is_removal_due);
            removals.extend(due.map(|partition| (inbox, partition)));
        }
        removals
    }

    /// Says which partitions the button "Run maintenance" removes.
    fn removals_of_run(&self) -> String {
        let mut lines = String::new();
        for (inbox, partition) in self.due_removals() {
            let keep_while = inbox.policy.as_ref().and_then(|it| it.keep_while.as_ref());
            let condition = keep_while.map_or("", |_| ", unless a row matches keep_while");
            lines += &format!("\n{}{condition}", partition.table);
        }
        if !lines.is_empty() {
            format!(
                "It does not wait for the schedule, and will remove these partitions now:{lines}"
            )
        } else if self.snapshot.stale && !self.is_new_database() {
            "It will remove no partition, because the database cannot be read to see which are due."
                .into()
        } else {
            "It will remove no partition.".into()
        }
    }

    /// The body of that button's request, which keeps the run to what its dialog says.
    fn run_request(&self) -> String {
        let removals = self.due_removals();
        let tables = Vec::from_iter(removals.iter().map(|(_, partition)| &partition.table));
        json!({ "remove_only": tables }).to_string()
    }

    /// The problems that affect this inbox.
    fn problems_of(&self, inbox: &InboxView) -> Vec<&Problem> {
        self.snapshot
            .problems
            .iter()
            .filter(|problem| problem.inboxes.contains(&inbox.name))
            .collect()
    }

    /// The problems of the whole database, and those of this inbox if there is one.
    fn problems_for_page(&self, inbox: Option<&QualifiedName>) -> Vec<&Problem> {
        let is_shown = |problem: &&Problem| {
            problem.inboxes.is_empty() || inbox.is_some_and(|name| problem.inboxes.contains(name))
        };
        self.snapshot.problems.iter().filter(is_shown).collect()
    }

    /// Formats a time as `21:24`, with the date in front unless that is the day of the page.
    fn time(&self, instant: &DateTime<Utc>) -> String {
        let now = self.as_of;
        let time = instant.format("%H:%M");
        if Day::containing(*instant) == Day::containing(now) {
            time.to_string()
        } else {
            format!("{} {time}", format::date(*instant, now))
        }
    }

    /// The form that searches one inbox, or all of them. Its fields are filled in with `values`.
    fn search_form(&self, inbox: &Option<QualifiedName>, values: &[String]) -> SearchForm {
        let mut keys: Vec<&[String]> = self
            .snapshot
            .inboxes
            .iter()
            .filter(|view| inbox.as_ref().is_none_or(|name| view.name == *name))
            .map(|view| view.key.as_slice())
            // The key of a missing table is unknown.
            .filter(|key| !key.is_empty())
            .collect();
        // If all inboxes have the same key, one entry remains, and the labels can name its columns.
        keys.dedup();

        // Without any known key, the form still has a field for each value, and at least one.
        let longest_key = keys.iter().map(|key| key.len()).max();
        let fields = (0..longest_key.unwrap_or(values.len().max(1)))
            .map(|index| Field {
                label: field_label(&keys, index),
                value: values.get(index).cloned().unwrap_or_default(),
            })
            .collect();
        SearchForm {
            inbox: inbox.clone(),
            fields,
        }
    }
}

impl OverviewPage<'_> {
    /// The sentence after the headline. Only a failing inbox counts as affected.
    fn summary(&self) -> String {
        let snapshot = &self.frame.snapshot;
        if self.frame.is_new_database() {
            return NO_INBOX.into();
        }
        let Some(observed_at) = snapshot.observed_at else {
            return "inboxd has not yet read the state of the inboxes.".into();
        };

        let all = snapshot.inboxes.len();
        let affected = snapshot
            .inboxes
            .iter()
            .filter(|inbox| inbox.status == Status::Failing)
            .count();

        if snapshot.stale {
            let time = observed_at.format("%H:%M:%S");
            format!(
                "Failing inboxes: {affected} of {all}. This page shows the last known state, \
                 from {time} UTC."
            )
        } else if affected > 0 {
            format!("Failing inboxes: {affected} of {all}.")
        } else if all == 0 {
            NO_INBOX.into()
        } else if let Some(problem) = snapshot.problems.first() {
            // Below a headline such as "1 warning", any other sentence would be read as its cause.
            match snapshot.problems.len() - 1 {
                0 => problem.title.clone(),
                others => format!("{} (and {others} more below)", problem.title),
            }
        } else {
            traffic_summary(&snapshot.inboxes)
        }
    }

    /// The inboxes, the worst first.
    fn inboxes(&self) -> Vec<&InboxView> {
        let mut inboxes: Vec<&InboxView> = self.frame.snapshot.inboxes.iter().collect();
        inboxes.sort_by_key(|inbox| Reverse(inbox.status));
        inboxes
    }
}

/// Says whether messages arrive. A healthy inbox does not show that the consumers' inserts succeed.
fn traffic_summary(inboxes: &[InboxView]) -> String {
    let rates: Vec<Option<u64>> = inboxes.iter().map(|inbox| inbox.new_per_minute).collect();
    let (all, idle) = (
        rates.len(),
        rates.iter().filter(|rate| **rate == Some(0)).count(),
    );
    if idle == all {
        "inboxd has seen no new message in the last minute.".into()
    } else if idle > 0 {
        format!("{idle} of {all} inboxes had no new message in the last minute.")
    } else if rates.contains(&None) {
        "inboxd has found nothing that makes inserts fail.".into()
    } else {
        "New messages are arriving.".into()
    }
}

impl InboxPage<'_> {
    fn tiles(&self) -> [Tile; 5] {
        let inboxes = std::slice::from_ref(&self.inbox);
        tiles(inboxes, &self.frame.snapshot.observed_at)
    }

    /// The height of a partition's bar, in percent of the tallest.
    fn bar_height(&self, partition: &PartitionView) -> i64 {
        let most_rows = self
            .inbox
            .partitions
            .iter()
            .filter_map(|partition| partition.rows_estimate)
            .max()
            .unwrap_or_default();
        let rows = partition.rows_estimate.unwrap_or_default();

        let percent = 100 * rows / most_rows.max(1);
        percent.max(MIN_BAR_PERCENT)
    }

    /// The day that a partition's button applies to. An adopted table is one partition for many
    /// days, so if one of those is on hold, the button must release that day.
    fn day_to_act_on(&self, partition: &PartitionView) -> Option<Day> {
        let held = self
            .inbox
            .holds
            .keys()
            .find(|day| overlaps_day(partition, day));
        held.copied().or(partition.day)
    }

    fn policy_warning(&self) -> Option<String> {
        self.inbox.pending_change.as_deref().map(override_warning)
    }
}

impl MessagePage<'_> {
    /// The query string that identifies a message in the API.
    fn api_query(&self, message: &FoundMessage) -> String {
        let inbox = url_encode(&message.inbox);
        let key: Vec<String> = self.key.iter().map(url_encode).collect();
        format!("inbox={inbox}&key={}", key.join("&key="))
    }
}

/// The label of a search field. It names the column if all searched inboxes have the same key.
fn field_label(keys: &[&[String]], index: usize) -> String {
    if let [key] = keys {
        key[index].clone()
    } else if index == 0 {
        "message key".into()
    } else {
        format!("key column {}, if any", index + 1)
    }
}

/// Whether the range of a partition includes any part of a day.
fn overlaps_day(partition: &PartitionView, day: &Day) -> bool {
    let starts_before_day_ends = partition.from.is_none_or(|from| from < day.end());
    let ends_after_day_starts = partition.to.is_none_or(|to| day.start() < to);
    starts_before_day_ends && ends_after_day_starts
}

/// The number of old partitions that the overview leaves out. It never leaves out a partition that
/// is held, lost or expiring, or any later one.
fn hidden_partition_count(inbox: &InboxView) -> usize {
    let is_past = |partition: &PartitionView| partition.state == PartitionState::Past;
    let past_partitions = inbox
        .partitions
        .iter()
        .filter(|partition| is_past(partition))
        .count();
    let surplus = past_partitions.saturating_sub(PAST_PARTITIONS);

    match inbox
        .partitions
        .iter()
        .position(|partition| !is_past(partition))
    {
        Some(first_to_show) => surplus.min(first_to_show),
        // All partitions are in the past, so today has none. Show them all.
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_says_that_messages_arrive_only_if_every_inbox_has_had_one() {
        for (rates, expected) in [
            (&[Some(5), Some(1)][..], "are arriving"),
            (&[Some(0)], "has seen no new message"),
            (
                &[Some(5), Some(0), None],
                "1 of 3 inboxes had no new message",
            ),
            (&[Some(5), None], "has found nothing"),
        ] {
            let view = |&new_per_minute| InboxView {
                new_per_minute,
                ..InboxView::default()
            };
            let summary = traffic_summary(&Vec::from_iter(rates.iter().map(view)));
            assert!(summary.contains(expected), "{summary}");
        }
    }
}
