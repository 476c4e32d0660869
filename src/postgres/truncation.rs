//! The trigger that records a truncated day, or a filter that was changed by hand.

use super::{Sql, privileges, sql};
use crate::inbox::{Inbox, NOTE_CHANGE, ObjectNames, QualifiedName};

pub(crate) fn create_function(inbox: &Inbox) -> Vec<Sql> {
    if !inbox.table.takes_triggers() {
        return Vec::new();
    }
    let function = inbox.object_names().note_change();
    vec![
        sql!(NOTE_CHANGE, function),
        privileges::close_function(&function, ""),
    ]
}

pub(crate) fn watch_day(inbox: &Inbox, day: &QualifiedName) -> Option<Sql> {
    let trigger = || trigger(&inbox.object_names(), day, "truncate");
    inbox.table.takes_triggers().then(trigger)
}

pub(super) fn watch_filter(names: &ObjectNames, filter: &QualifiedName) -> Sql {
    trigger(names, filter, "insert or update or delete or truncate")
}

pub(crate) fn stop_watching(day: &QualifiedName) -> Sql {
    sql!("drop trigger if exists inboxd_change on {day}", day)
}

/// Scripts that empty all tables often set `session_replication_role` first.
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
