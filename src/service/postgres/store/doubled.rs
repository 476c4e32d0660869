//! The columns of `inboxd.inboxes` that hold the count of doubled messages. Only their number is
//! stored, and never their keys.

use serde::Deserialize;
use uuid::Uuid;

use crate::service::{
    inbox::{Doubled, Inbox},
    postgres::{Sql, sql},
};

#[derive(Deserialize)]
pub(super) struct Row {
    pub(super) id: Uuid,
    #[serde(flatten)]
    pub(super) doubled: Doubled,
}

pub(super) fn select_sql() -> Sql {
    sql!("select id, is_count_due, doubled_messages as messages from inboxd.inboxes")
}

pub(crate) fn request_count_sql(inbox: &Inbox) -> Sql {
    sql!(
        "update inboxd.inboxes set is_count_due = true where id = {id}",
        id = inbox.stored.id
    )
}

/// Records that no count is due any longer.
pub(crate) fn cancel_count_sql(inbox: &Inbox) -> Sql {
    sql!(
        "update inboxd.inboxes set is_count_due = false where id = {id}",
        id = inbox.stored.id
    )
}

/// Stores how many messages were processed twice. The number never falls until an operator
/// acknowledges it, because a later count misses the rows that have expired or been deleted.
pub(crate) fn save_count_sql(inbox: &Inbox, messages: i64) -> Sql {
    sql!(
        "update inboxd.inboxes set doubled_messages = greatest(doubled_messages, {messages})
         where id = {id}",
        messages,
        id = inbox.stored.id,
    )
}

/// Forgets the result of the last count. A count that is due stays due.
pub(crate) fn acknowledge_sql(inbox: &Inbox) -> Sql {
    sql!(
        "update inboxd.inboxes set doubled_messages = 0 where id = {id}",
        id = inbox.stored.id
    )
}
