//! The events that record when a failed test insert has marked a guard for repair. All inboxd
//! processes compute the time of the next mark from them, in `run/backoff.rs`.
//!
//! The events are found by their texts, so a new wording or a renamed inbox restarts the backoff.

use chrono::{DateTime, Utc};
use serde::Deserialize;

use super::problems::{FAILED_TEST, gap_key};
use crate::service::{
    inbox::Inbox,
    postgres::{Event, EventKind, Level, Sql, sql},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// The mark that begins a series.
    First,
    Repeated,
}

/// The latest series of an inbox's marks.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Marks {
    /// When these facts were read.
    pub(crate) now: DateTime<Utc>,
    /// When the test last passed after a failure, or `now` if it has not passed since.
    pub(crate) failing_until: Option<DateTime<Utc>>,
    pub(crate) count: u32,
    pub(crate) last_at: Option<DateTime<Utc>>,
}

impl Mark {
    fn description(self, inbox: &Inbox) -> String {
        let name = inbox.name().short();
        match self {
            Self::First => format!("{name}: {FAILED_TEST}, so the guard trigger needs a repair"),
            Self::Repeated => format!("{name}: {FAILED_TEST} again, so the repair is repeated"),
        }
    }
}

pub(super) fn select_sql(inbox: &Inbox) -> Sql {
    sql!(
        "select clock_timestamp() as now, count(*), max(at) as last_at, coalesce(
           (select clock_timestamp() from inboxd.problems
            where key = {gap} and title = {FAILED_TEST}),
           (select max(at) from inboxd.events
            where kind = 'exposure' and {name} = any (inboxes)
              and strpos(detail, {FAILED_TEST}) > 0)
         ) as failing_until
         from ({series}) as series",
        gap = gap_key(inbox),
        name = inbox.name().to_string(),
        series = select_series_sql(inbox),
        FAILED_TEST,
    )
}

/// Records a mark and executes the PL/pgSQL of `effect`, unless another process has added a mark
/// since `marks` were read.
pub(crate) fn add_sql(inbox: &Inbox, marks: &Marks, mark: Mark, effect: Sql) -> Sql {
    let description = mark.description(inbox);
    let mut event = Event::new(EventKind::ProblemBegan, Some(inbox.name()), description);
    event.level = Level::Error;
    sql!(
        "do $body$ begin
           if (select max(at) from ({series}) as series) is not distinct from {last_at} then
             {event};
             {effect};
           end if;
         end $body$",
        series = select_series_sql(inbox),
        last_at = marks.last_at,
        event = event.insert_sql(),
        effect,
    )
}

/// Returns the query for the times of the marks in the latest series. It leaves out those that a
/// wrong clock has dated in the future.
fn select_series_sql(inbox: &Inbox) -> Sql {
    sql!(
        "select at from inboxd.events
         where description in ({first}, {repeated}) and at <= clock_timestamp()
           and id >= (select max(id) from inboxd.events where description = {first})",
        first = Mark::First.description(inbox),
        repeated = Mark::Repeated.description(inbox),
    )
}
