//! The HTML templates of the web page, and their data. Pages are rendered on the server. `page.js`
//! only refreshes them, and sends button clicks to the API.

mod databases;
mod text;
mod tiles;

use std::{cmp::Reverse, sync::Arc};

use askama::Template;
use chrono::{DateTime, Utc};
use strum::VariantArray;

pub(super) use self::databases::DatabasesPage;
use self::{
    text::{number, polyline, size, unquoted, url_encode},
    tiles::{Tile, tiles},
};
use crate::service::{
    health::{InboxView, PartitionState, PartitionView, Problem, Snapshot, Status},
    inbox::{Day, QualifiedName},
    postgres::{Event, RunRecord, messages::Message},
};

pub(super) const STYLE: &str = include_str!("page.css");
pub(super) const SCRIPT: &str = include_str!("page.js");

/// The overview draws only this many past days per inbox, because a retention can be years long.
const PAST_DAYS: usize = 14;

/// The data of `layout.html`, which all views share.
pub(super) struct Frame {
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) database: String,
    pub(super) is_one_of_many: bool,
}

#[derive(Template)]
#[template(path = "overview.html", config = "src/service/server/page/askama.toml")]
pub(super) struct OverviewPage<'a> {
    pub(super) frame: &'a Frame,
}

#[derive(Template)]
#[template(path = "inbox.html", config = "src/service/server/page/askama.toml")]
pub(super) struct InboxPage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) inbox: InboxView,
}

#[derive(Template)]
#[template(path = "message.html", config = "src/service/server/page/askama.toml")]
pub(super) struct MessagePage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) inbox: Option<QualifiedName>,
    pub(super) key: Vec<String>,
    pub(super) result: Result<Vec<Message>, String>,
}

#[derive(Template)]
#[template(path = "history.html", config = "src/service/server/page/askama.toml")]
pub(super) struct HistoryPage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) inbox: Option<QualifiedName>,
    pub(super) events: Vec<Event>,
    pub(super) older: Option<i64>,
}

#[derive(Template)]
#[template(path = "run.html", config = "src/service/server/page/askama.toml")]
pub(super) struct RunPage<'a> {
    pub(super) frame: &'a Frame,
    pub(super) run: RunRecord,
}

#[derive(Template)]
#[template(path = "error.html", config = "src/service/server/page/askama.toml")]
pub(super) struct ErrorPage<'a> {
    pub(super) frame: &'a Frame,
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
            (Status::Healthy, _) => "Healthy".into(),
            (Status::Warning, 1) => "1 warning".into(),
            (Status::Warning, count) => format!("{count} warnings"),
            (Status::Failing, _) if self.snapshot.stale => "Database unavailable".into(),
            (Status::Failing, _) => "Failing".into(),
        }
    }

    fn problems(&self, inbox: &InboxView) -> Vec<&Problem> {
        let problems = self.snapshot.problems.iter();
        problems
            .filter(|problem| problem.inboxes.contains(&inbox.name))
            .collect()
    }

    /// Formats a time as `21:24`, with the date in front if it is not today.
    fn time(&self, instant: &DateTime<Utc>) -> String {
        let is_today =
            self.snapshot.observed_at.map(Day::containing) == Some(Day::containing(*instant));
        instant
            .format(if is_today { "%H:%M" } else { "%a %-d %b %H:%M" })
            .to_string()
    }

    fn search_form(&self, inbox: &Option<QualifiedName>, values: &[String]) -> SearchForm {
        let is_searched = |view: &&InboxView| inbox.iter().all(|name| view.name == *name);
        let searched = self.snapshot.inboxes.iter().filter(is_searched);
        let mut keys = Vec::from_iter(searched.map(|view| &view.key));
        keys.dedup();
        let field = |index: usize| {
            let label = match (&keys[..], index) {
                ([key], _) => key[index].clone(),
                (_, 0) => "key".into(),
                _ => format!("part {}, if it has one", index + 1),
            };
            let value = values.get(index).cloned().unwrap_or_default();
            Field { label, value }
        };
        let length = keys.iter().map(|key| key.len()).max().unwrap_or(1);
        SearchForm {
            inbox: inbox.clone(),
            fields: (0..length).map(field).collect(),
        }
    }
}

impl OverviewPage<'_> {
    fn summary(&self) -> String {
        let inboxes = &self.frame.snapshot.inboxes;
        let failing = inboxes.iter().filter(|one| one.status == Status::Failing);
        let (affected, all) = (failing.count(), inboxes.len());
        match self.frame.snapshot.observed_at {
            None => "The inboxes have not been read yet.".into(),
            Some(at) if self.frame.snapshot.stale => {
                format!(
                    "{affected} of {all} inboxes affected. Below: the last known state, of {} UTC.",
                    at.format("%H:%M:%S")
                )
            }
            Some(_) if affected > 0 => format!("{affected} of {all} inboxes affected."),
            Some(_) if all == 0 => "No inbox accepts messages.".into(),
            Some(_) if all == 1 => "The inbox accepts messages.".into(),
            Some(_) => format!("All {all} inboxes accept messages."),
        }
    }

    fn inboxes(&self) -> Vec<&InboxView> {
        let mut inboxes: Vec<&InboxView> = self.frame.snapshot.inboxes.iter().collect();
        inboxes.sort_by_key(|inbox| Reverse(inbox.status));
        inboxes
    }
}

impl InboxPage<'_> {
    fn tiles(&self) -> [Tile; 5] {
        tiles(
            std::slice::from_ref(&self.inbox),
            &self.frame.snapshot.observed_at,
        )
    }

    /// The height of a day's bar in percent of the tallest. At least 3, so an empty day is visible.
    fn bar_height(&self, day: &PartitionView) -> i64 {
        let days = self.inbox.partitions.iter();
        let most = days.filter_map(|day| day.rows_estimate).fold(1, Ord::max);
        (100 * day.rows_estimate.unwrap_or_default() / most).max(3)
    }

    /// The day that a partition's button applies to. An adopted table is one partition for many
    /// days, so if one of those is on hold, the button must release that day.
    fn day_to_act_on(&self, row: &PartitionView) -> Option<Day> {
        let is_within =
            |day: &&Day| row.from < Some(day.end()) && row.to.is_none_or(|to| day.start() < to);
        self.inbox.holds.keys().find(is_within).copied().or(row.day)
    }

    /// Lists the inbox's settings under the names that the configuration file uses.
    fn policy(&self) -> Vec<(String, String)> {
        let mut policy = serde_json::json!(self.inbox.policy);
        policy["retention"] = self.inbox.retention().into();
        policy["partition_by"] = self.inbox.partition_by.to_string().into();
        let settings = policy.as_object().into_iter().flatten();
        settings
            .map(|(key, value)| (key.clone(), unquoted(value)))
            .collect()
    }
}

impl MessagePage<'_> {
    fn query(&self, message: &Message) -> String {
        let key = Vec::from_iter(self.key.iter().map(url_encode)).join("&key=");
        format!("inbox={}&key={key}", url_encode(&message.inbox))
    }
}

/// The number of old partitions that the overview leaves out. It never leaves out a partition that
/// is held, lost or expiring, or any later one.
fn hidden_days(inbox: &InboxView) -> usize {
    let is_past = |day: &PartitionView| day.state == PartitionState::Past;
    let past = inbox.partitions.iter().filter(|day| is_past(day)).count();
    let first_other = inbox.partitions.iter().position(|day| !is_past(day));
    past.saturating_sub(PAST_DAYS).min(first_other.unwrap_or(0))
}
