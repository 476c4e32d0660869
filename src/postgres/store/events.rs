//! `inboxd.events`: the audit log of operators' commands.

use chrono::{DateTime, Utc};
use serde::Deserialize;

use super::Store;
use crate::postgres::{DbError, Sql, sql};

/// The operator who gives a command, and the reason.
#[derive(Debug, Clone)]
pub(crate) struct Audit {
    /// A person, or the name of a token.
    pub(crate) actor: String,
    pub(crate) reason: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Event {
    pub(crate) at: DateTime<Utc>,
    pub(crate) actor: String,
    pub(crate) description: String,
    pub(crate) reason: Option<String>,
}

impl Store<'_> {
    /// The latest events, newest first.
    pub(crate) async fn events(&mut self, limit: u32) -> Result<Vec<Event>, DbError> {
        self.read(sql!(
            "select at, actor, description, reason from inboxd.events order by id \
         desc limit {limit}",
            limit
        ))
        .await
    }
}

/// Belongs in the transaction of the command. A `from` clause may follow.
pub(crate) fn insert(Audit { actor, reason }: &Audit, description: &str) -> Sql {
    sql!(
        "insert into inboxd.events (actor, description, reason)
         select {actor}, {description}, nullif({reason}, '')",
        actor,
        description,
        reason,
    )
}
