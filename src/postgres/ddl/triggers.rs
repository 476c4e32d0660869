//! The triggers that are not part of the guard: the check for `ctid`, and the change trigger. That
//! one marks a day as damaged when it is truncated, and a filter when it is changed by hand.

use super::grants;
use crate::{
    inbox::{ObjectNames, QualifiedName},
    inspect::{CHECK_CTID, Inbox, NOTE_CHANGE},
    postgres::{Sql, sql, sql_file},
};

pub(crate) fn create_change_function(inbox: &Inbox) -> Vec<Sql> {
    if !inbox.parent.takes_triggers() {
        return Vec::new();
    }
    let function = inbox.object_names().note_change();
    vec![
        sql!(NOTE_CHANGE, function),
        grants::revoke_all_on_function(&function, ""),
    ]
}

pub(crate) fn create_on_day(inbox: &Inbox, day: &QualifiedName) -> Option<Sql> {
    let trigger = || trigger(&inbox.object_names(), day, "truncate");
    inbox.parent.takes_triggers().then(trigger)
}

pub(crate) fn create_on_filter(names: &ObjectNames, filter: &QualifiedName) -> Sql {
    trigger(names, filter, "insert or update or delete or truncate")
}

pub(crate) fn drop_from(day: &QualifiedName) -> Sql {
    sql!("drop trigger if exists inboxd_change on {day}", day)
}

/// It fires always, because scripts that empty all tables often set `session_replication_role`.
fn trigger(names: &ObjectNames, table: &QualifiedName, events: &'static str) -> Sql {
    sql!(
        "create or replace trigger inboxd_change before {events} on {table}
  execute function {function}();
alter table {table} enable always trigger inboxd_change",
        events = sql!(events),
        table,
        function = names.note_change(),
    )
}

/// The triggers that refuse an update or a delete by `ctid` alone, which would hit every day. The
/// inbox must be new, or locked by the transaction.
pub(crate) fn create_ctid_check(inbox: &Inbox) -> Vec<Sql> {
    if !inbox.parent.takes_triggers() {
        return Vec::new();
    }
    let function = inbox.object_names().check_ctid();
    vec![
        sql!(CHECK_CTID, function),
        grants::revoke_all_on_function(&function, ""),
        sql!(
            sql_file!("partitions/ctid_triggers"),
            inbox = inbox.name(),
            function
        ),
    ]
}
