//! `inboxd.problems`: the open problems, and open deduplication gaps (periods when duplicates can
//! get in).
//!
//! An event is inserted only by the statement that changes a row here, so two inboxd processes that
//! see the same change record it once.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::service::{
    inbox::{Inbox, QualifiedName},
    postgres::{Event, Level, Sql, sql},
};

pub(super) const GAP_KEY_PREFIX: &str = "exposure/";

/// The start time of a gap, if it is unknown since when duplicates could get in.
pub(crate) const UNKNOWN_TIME: DateTime<Utc> = DateTime::UNIX_EPOCH;

/// An unresolved problem, or a deduplication gap: a period in which an inbox may accept duplicates.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(crate) struct OpenProblem {
    pub(crate) key: String,
    pub(crate) inbox: Option<QualifiedName>,
    /// The problem in one line without the name of the inbox, or the cause of the gap.
    pub(crate) title: String,
    pub(crate) since: DateTime<Utc>,
    /// Whether a failed test insert has begun this gap, so that only a passed one ends it.
    pub(crate) is_failed_test: bool,
    /// The log level of the event that reports the start of the problem.
    #[serde(skip)]
    pub(crate) level: Level,
    /// The problem's consequence and remedy, for the event that reports its start.
    #[serde(skip)]
    pub(crate) detail: Option<String>,
}

impl OpenProblem {
    /// Creates the row of a deduplication gap. The history has no event for the start of a gap, so
    /// `level` and `detail` are unused.
    pub(crate) fn gap(inbox: &Inbox, cause: String, since: DateTime<Utc>) -> Self {
        Self {
            key: gap_key(inbox),
            inbox: Some(inbox.name().clone()),
            title: cause,
            since,
            ..Self::default()
        }
    }

    pub(crate) fn is_gap(&self) -> bool {
        self.key.starts_with(GAP_KEY_PREFIX)
    }

    /// Whether two rows describe the same problem in different inboxes. Never true for gaps.
    pub(crate) fn has_same_cause(&self, other: &Self) -> bool {
        self.since == other.since
            && self.title == other.title
            && self.detail == other.detail
            && !self.is_gap()
    }
}

/// Returns the key of an inbox's gap. It contains the id and not the name, so that renaming
/// the inbox keeps the row.
pub(crate) fn gap_key(inbox: &Inbox) -> String {
    format!("{GAP_KEY_PREFIX}{}", inbox.stored.id)
}

/// Returns the query for the open problems, without the rows of `marks.rs`. Version 2 of the schema
/// has no such rows, so there only the title shows the gap of a failed test.
pub(super) fn select_sql() -> Sql {
    sql!(
        "select problem.key, problem.inbox, problem.title, problem.since,
           (test.title = 'failed' or problem.title = 'a stored message was accepted as new') is true
             as is_failed_test
         from inboxd.problems as problem
         left join inboxd.problems as test on test.key = problem.key || '/test'
         where problem.key not like ({GAP_KEY_PREFIX} || '%/%')
         order by problem.since, problem.title",
        GAP_KEY_PREFIX
    )
}

/// Opens these problems, and inserts the event unless all of them were open already.
pub(crate) fn begin_sql(problems: &[OpenProblem], event: Option<&Event>) -> Sql {
    let insert = sql!(
        "insert into inboxd.problems (key, inbox, title, since)
         select key, inbox, title, since from json_populate_recordset(null::inboxd.problems, {rows})
         on conflict do nothing",
        rows = Sql::json(&problems),
    );
    with_event_sql(insert, event)
}

/// Opens a gap for a dropped inbox, from the last time that its record `id` has shown none. An open
/// gap gets the further cause. The rows of `marks.rs` go, because they describe the dropped table.
pub(crate) fn begin_gap_sql(id: Uuid, cause: &str) -> Sql {
    sql!(
        "delete from inboxd.problems where key ^@ ({GAP_KEY_PREFIX} || {id} || '/');
         insert into inboxd.problems as gap (key, title, since)
         select {GAP_KEY_PREFIX} || id, {cause}, coalesce(exact_at, {UNKNOWN_TIME})
         from inboxd.inboxes where id = {id}
         on conflict (key) do update set title = gap.title || '; ' || excluded.title",
        id,
        cause,
        GAP_KEY_PREFIX,
        UNKNOWN_TIME,
    )
}

/// Closes these problems, and inserts the event if any of them was open. `problems` must not be
/// empty, because `in ()` is a syntax error.
pub(crate) fn end_sql(problems: &[OpenProblem], event: Option<&Event>) -> Sql {
    let keys: Vec<&String> = problems.iter().map(|problem| &problem.key).collect();
    let delete = sql!("delete from inboxd.problems where key in ({keys})", keys);
    with_event_sql(delete, event)
}

/// Extends a statement so that it also inserts the event, but only if it changed a row.
fn with_event_sql(change: Sql, event: Option<&Event>) -> Sql {
    let Some(event) = event.map(Event::insert_sql) else {
        return change;
    };
    sql!(
        "with changed as ({change} returning 1) {event} where exists (table changed)",
        change,
        event
    )
}
