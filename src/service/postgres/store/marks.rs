//! The two rows of `inboxd.problems` from which all inboxd processes compute, in `run/backoff.rs`,
//! when a failed test insert may mark a guard for repair again.
//!
//! Their keys extend the key of the inbox's gap, and they outlast that gap:
//!
//! - `/test` has the latest result, `failed` or `passed`, with its time.
//! - `/marks` has the number of marks in the latest series, with the time of the last one.

use chrono::{DateTime, Utc};
use serde::Deserialize;

use super::problems::gap_key;
use crate::service::{
    inbox::Inbox,
    postgres::{Event, Sql, sql},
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

/// Returns the query for [`Marks`]. It leaves out a series that a wrong clock has dated in the
/// future.
pub(super) fn select_sql(inbox: &Inbox) -> Sql {
    sql!(
        "select clock_timestamp() as now,
           case test.title when 'failed' then clock_timestamp() else test.since end
             as failing_until,
           coalesce(marks.title::int, 0) as count, marks.since as last_at
         from (values ({gap})) as gap (key)
         left join inboxd.problems as test on test.key = gap.key || '/test'
         left join inboxd.problems as marks
           on marks.key = gap.key || '/marks' and marks.since <= clock_timestamp()",
        gap = gap_key(inbox),
    )
}

/// Stores the result of a test. Other processes wait for this row, so write it first.
pub(crate) fn save_result_sql(inbox: &Inbox, has_failed: bool) -> Sql {
    sql!(
        "insert into inboxd.problems (key, title, since)
         values ({gap} || '/test', {code}, clock_timestamp())
         on conflict (key) do update set title = excluded.title, since = excluded.since",
        gap = gap_key(inbox),
        code = if has_failed { "failed" } else { "passed" },
    )
}

/// Records a mark with its event, and executes the PL/pgSQL of `effect`, unless another process
/// has added a mark since `marks` were read.
pub(crate) fn add_sql(inbox: &Inbox, marks: &Marks, mark: Mark, event: &Event, effect: Sql) -> Sql {
    let count = match mark {
        Mark::First => 1,
        Mark::Repeated => marks.count + 1,
    };
    sql!(
        "do $body$ begin
           insert into inboxd.problems as stored (key, title, since)
           values ({gap} || '/marks', {count}::text, clock_timestamp())
           on conflict (key) do update set title = excluded.title, since = excluded.since
           where stored.since = {last_at} or stored.since > clock_timestamp();
           if found then
             {event};
             {effect};
           end if;
         end $body$",
        gap = gap_key(inbox),
        count,
        last_at = marks.last_at,
        event = event.insert_sql(),
        effect,
    )
}
