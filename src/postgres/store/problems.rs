//! `inboxd.problems`: the problems that have begun and not ended. However many replicas see a
//! change, only the one that changes this table records the event.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use super::events::NewEvent;
use crate::{
    inbox::QualifiedName,
    postgres::{DbError, Sql, Store, sql},
};

/// A problem of one inbox, or of the database.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct OpenProblem {
    pub(crate) key: String,
    pub(crate) inbox: Option<QualifiedName>,
    /// Without the name of the inbox.
    pub(crate) title: String,
    pub(crate) since: DateTime<Utc>,
}

impl Store<'_> {
    pub(crate) async fn open_problems(&mut self) -> Result<Vec<OpenProblem>, DbError> {
        self.read(sql!(
            "select key, inbox, title, since from inboxd.problems order by since, title"
        ))
        .await
    }
}

pub(crate) fn begin(problems: &[OpenProblem], event: &NewEvent) -> Sql {
    sql!(
        "with new as (
           insert into inboxd.problems (key, inbox, title, since)
           select key, inbox, title, since
           from json_populate_recordset(null::inboxd.problems, {rows})
           on conflict do nothing returning 1
         ) {event} from new limit 1",
        rows = Sql::json(&problems),
        event = event.insert(),
    )
}

pub(crate) fn end(problems: &[OpenProblem], event: &NewEvent) -> Sql {
    sql!(
        "with ended as (delete from inboxd.problems where key in ({keys}) returning 1)
         {event} from ended limit 1",
        keys = Vec::from_iter(problems.iter().map(|problem| &problem.key)),
        event = event.insert(),
    )
}
