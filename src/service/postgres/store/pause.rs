//! `inboxd.pause`: holds one row while an operator has paused maintenance.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::service::postgres::{Sql, advisory_locks::PAUSE_LOCK, sql};

/// A period during which maintenance is paused.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub(crate) struct Pause {
    /// The time at which maintenance resumes automatically.
    pub(crate) until: DateTime<Utc>,
    pub(crate) reason: String,
}

/// The description of the history event of `inboxd resume`.
pub(crate) const RESUME_EVENT: &str = "resume";

#[derive(Deserialize)]
pub(super) struct End {
    pub(super) at: DateTime<Utc>,
}

/// Returns the query for the end of the latest pause. One that has run out keeps its row.
pub(super) fn select_end_sql() -> Sql {
    sql!(
        "select until as at from inboxd.pause
         union all
         select at from inboxd.events where description = {RESUME_EVENT} and at <= now()
         order by at desc limit 1",
        RESUME_EVENT
    )
}

pub(super) fn select_sql() -> Sql {
    sql!("select until, reason from inboxd.pause where until > now()")
}

/// Stores the pause, after waiting for any partition drop in progress. Later drops see the pause.
pub(crate) fn save_sql(pause: &Pause) -> Sql {
    sql!(
        "insert into inboxd.pause (until, reason)
         select {until}, {reason} from pg_advisory_xact_lock({PAUSE_LOCK})
         on conflict (only_row) do update set until = excluded.until, reason = excluded.reason",
        until = pause.until,
        reason = pause.reason,
        PAUSE_LOCK,
    )
}

pub(crate) fn delete_sql() -> Sql {
    // The extension safeupdate rejects a `delete` without a condition.
    sql!("delete from inboxd.pause where only_row")
}
