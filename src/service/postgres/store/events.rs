//! `inboxd.events`: the history of problems, repairs, runs, policies and operators' commands.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use strum::Display;
use utoipa::ToSchema;

use crate::service::{
    inbox::QualifiedName,
    postgres::{Sql, sql},
};

/// How long events and runs are kept.
pub(super) const HISTORY_DAYS: u32 = 90;

/// The actor of the events that inboxd causes by itself.
const OWN_NAME: &str = "inboxd";

/// An entry in the history, such as a problem, a repair or an operator's command.
#[derive(Debug, Clone, Default, Deserialize, Serialize, ToSchema)]
pub(crate) struct Event {
    pub(crate) id: i64,
    pub(crate) at: DateTime<Utc>,
    pub(crate) kind: EventKind,
    pub(crate) level: Level,
    /// The inboxes that the event concerns. Empty if the event is about the whole database.
    #[schema(value_type = Vec<String>)]
    pub(crate) inboxes: Vec<QualifiedName>,
    /// A one-line summary of the event.
    pub(crate) description: String,
    pub(crate) detail: Option<String>,
    /// Who caused the event: a person, the name of an API token, or `inboxd`.
    pub(crate) actor: String,
    /// The reason that the actor gave.
    pub(crate) reason: Option<String>,
    /// The id of the maintenance run that caused the event.
    pub(crate) run: Option<i64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum EventKind {
    ProblemBegan,
    ProblemEnded,
    Repair,
    /// The end of a deduplication gap: a period in which messages may have been processed twice.
    #[serde(rename = "exposure")]
    #[strum(serialize = "exposure")]
    DeduplicationGap,
    /// The number of messages that were processed twice, as counted after a gap or a restore.
    Count,
    Run,
    Policy,
    #[default]
    Command,
}

/// The log level of an event.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Level {
    #[default]
    Info,
    Warning,
    Error,
}

/// The author of a change and the reason for it, as the history records them.
#[derive(Debug, Clone)]
pub(crate) struct Audit {
    /// The name of a person or of an API token.
    pub(crate) actor: String,
    /// `None` if the actor gave no reason.
    pub(crate) reason: Option<String>,
}

impl Audit {
    /// Creates an audit. A blank reason, as from `--reason ""`, counts as no reason.
    pub(crate) fn new(actor: String, reason: Option<String>) -> Self {
        Self {
            actor,
            reason: reason.filter(|reason| !reason.trim().is_empty()),
        }
    }

    /// Updates the `stored` reason of a hold or a pause, which stays unless a new one was given.
    /// Returns the reason that is lost, if any.
    pub(crate) fn replace_reason(&self, stored: &mut String) -> Option<String> {
        let earlier = std::mem::replace(stored, self.reason.clone()?);
        (!earlier.is_empty() && earlier != *stored).then_some(earlier)
    }
}

/// By default, a change is attributed to inboxd itself.
impl Default for Audit {
    fn default() -> Self {
        Self {
            actor: OWN_NAME.into(),
            reason: None,
        }
    }
}

impl Event {
    /// Creates an event by inboxd itself. Storing it assigns the id, and the time if `at` is unset.
    pub(crate) fn new(kind: EventKind, inbox: Option<&QualifiedName>, description: String) -> Self {
        let level = match kind {
            EventKind::DeduplicationGap => Level::Error,
            EventKind::Repair => Level::Warning,
            EventKind::ProblemBegan
            | EventKind::ProblemEnded
            | EventKind::Count
            | EventKind::Run
            | EventKind::Policy
            | EventKind::Command => Level::Info,
        };
        Self {
            kind,
            level,
            inboxes: inbox.into_iter().cloned().collect(),
            description,
            actor: OWN_NAME.into(),
            ..Self::default()
        }
    }

    /// Attributes the event to the author of a change, with the reason if there is one.
    pub(crate) fn by(mut self, audit: &Audit) -> Self {
        self.actor.clone_from(&audit.actor);
        self.reason.clone_from(&audit.reason);
        self
    }

    /// Returns the `insert` for this event. Append a `where` clause to make it conditional.
    pub(crate) fn insert_sql(&self) -> Sql {
        // An `at` that was never set is the epoch, which is the default of `DateTime`.
        sql!(
            "insert into inboxd.events (at, {columns})
             select coalesce(nullif(at, 'epoch'), clock_timestamp()), {columns}
             from json_populate_record(null::inboxd.events, {event})",
            columns = sql!("kind, level, inboxes, description, detail, actor, reason, run"),
            event = Sql::json(self),
        )
    }

    /// Returns text such as `by alice: “audit”`, or `None` if inboxd acted by itself.
    pub(crate) fn attribution(&self) -> Option<String> {
        match &self.reason {
            Some(reason) => Some(format!("by {}: “{reason}”", self.actor)),
            None if self.actor == OWN_NAME => None,
            None => Some(format!("by {}", self.actor)),
        }
    }
}

/// Returns the query for the newest events with an id below `before`. A filter by `inbox` also
/// keeps the events of the whole database.
pub(super) fn select_sql(inbox: Option<&QualifiedName>, before: Option<i64>, limit: u32) -> Sql {
    // Without an `inbox` the comparison is null, so `is not false` keeps every event.
    sql!(
        "select id, at, kind, level, inboxes, description, detail, actor, reason, run
         from inboxd.events
         where id < {before} and (cardinality(inboxes) = 0 or {inbox} = any (inboxes)) is not false
         order by id desc limit {limit}",
        before = before.unwrap_or(i64::MAX),
        inbox = inbox.map(ToString::to_string),
        limit,
    )
}

pub(super) fn select_exists_sql(inbox: &QualifiedName) -> Sql {
    sql!(
        "select exists (select from inboxd.events where {inbox} = any (inboxes))",
        inbox = inbox.to_string()
    )
}

/// Deletes old events.
pub(crate) fn prune_sql() -> Sql {
    sql!(
        "delete from inboxd.events where at < now() - {HISTORY_DAYS} * interval '1 day'",
        HISTORY_DAYS
    )
}
