//! `inboxd.pause`: the stored pause of the maintenance.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    error::Result,
    postgres::{Sql, Store, advisory_locks::PAUSE_LOCK, sql},
};

/// A pause of the maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub(crate) struct Pause {
    /// When it ends by itself.
    pub(crate) until: DateTime<Utc>,
    pub(crate) reason: String,
}

impl Store<'_> {
    /// `None` if there is no pause, or if it is over.
    pub(crate) async fn pause(&mut self) -> Result<Option<Pause>> {
        let query = sql!("select until, reason from inboxd.pause where until > now()");
        Ok(self.read(query).await?.pop())
    }
}

/// Waits for a drop that is in progress. Every later one sees the pause.
pub(crate) fn save(Pause { until, reason }: &Pause) -> Sql {
    sql!(
        "insert into inboxd.pause (until, reason)
         select {until}, {reason} from pg_advisory_xact_lock({PAUSE_LOCK})
         on conflict (only_row) do update set until = excluded.until, reason = excluded.reason",
        until,
        reason,
        PAUSE_LOCK,
    )
}

pub(crate) fn delete() -> Sql {
    sql!("delete from inboxd.pause")
}
