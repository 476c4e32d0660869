//! `inboxd.pause`: one row with the latest pause of maintenance, which may have ended.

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

/// The code that replaces the reason of a pause when an operator ends it. With the time alone, a
/// clock that is set back would bring the pause back.
pub(crate) const RESUMED: &str = "inboxd:resumed";

#[derive(Deserialize)]
pub(super) struct End {
    pub(super) at: DateTime<Utc>,
}

/// Returns the query for the end of the latest pause. It leaves out a resume that a wrong clock has
/// dated in the future.
pub(super) fn select_end_sql() -> Sql {
    sql!(
        "select until as at from inboxd.pause where until <= now() or reason <> {RESUMED}",
        RESUMED
    )
}

pub(super) fn select_sql() -> Sql {
    sql!(
        "select until, reason from inboxd.pause where until > now() and reason <> {RESUMED}",
        RESUMED
    )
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

/// Ends the pause now, unless it has ended already.
pub(crate) fn resume_sql() -> Sql {
    // The extension safeupdate rejects an `update` without a condition.
    sql!(
        "update inboxd.pause set until = least(until, now()), reason = {RESUMED} where only_row",
        RESUMED
    )
}
