//! The triggers besides the guard. The `ctid` check refuses updates and deletes by `ctid` alone.
//! The change trigger marks a truncated partition or a hand-edited filter table as damaged.

use super::functions;
use crate::service::{
    inbox::{Inbox, ObjectNames, QualifiedName},
    inspect::FixedFunction,
    postgres::{Sql, sql, sql_file},
};

/// Creates the function that the change triggers call, if the inbox can have triggers.
pub(crate) fn create_change_function_sql(inbox: &Inbox) -> Vec<Sql> {
    if !inbox.parent.takes_triggers() {
        return Vec::new();
    }
    functions::create_sql(
        FixedFunction::NoteChange,
        &inbox.parent,
        &inbox.object_names(),
    )
}

/// Creates the change trigger of a partition. `None` if the inbox cannot have triggers.
pub(crate) fn create_on_partition_sql(inbox: &Inbox, partition: &QualifiedName) -> Option<Sql> {
    if !inbox.parent.takes_triggers() {
        return None;
    }
    Some(create_change_trigger_sql(
        &inbox.object_names(),
        partition,
        "truncate",
    ))
}

pub(crate) fn create_on_filter_sql(names: &ObjectNames, filter: &QualifiedName) -> Sql {
    create_change_trigger_sql(names, filter, "insert or update or delete or truncate")
}

pub(crate) fn drop_change_trigger_sql(table: &QualifiedName) -> Sql {
    sql!("drop trigger if exists inboxd_change on {table}", table)
}

/// Creates the change trigger for these events. It is `enable always`, because cleanup scripts
/// often set `session_replication_role`.
fn create_change_trigger_sql(
    names: &ObjectNames,
    table: &QualifiedName,
    events: &'static str,
) -> Sql {
    sql!(
        "create or replace trigger inboxd_change before {events} on {table}
  execute function {function}();
alter table {table} enable always trigger inboxd_change",
        events = Sql::fixed(events),
        table,
        function = names.note_change(),
    )
}

/// Creates the triggers that refuse an update or delete by `ctid` alone, which would hit a row in
/// every partition. The inbox must be new, or locked by this transaction.
pub(crate) fn create_ctid_check_sql(inbox: &Inbox) -> Vec<Sql> {
    if !inbox.parent.takes_triggers() {
        return Vec::new();
    }
    let names = inbox.object_names();
    let mut statements = functions::create_sql(FixedFunction::CheckCtid, &inbox.parent, &names);
    statements.push(sql!(
        sql_file!("partitions/ctid_triggers"),
        inbox = inbox.name(),
        function = names.check_ctid(),
    ));
    statements
}
