//! The table, the trigger and the function that save the rows which leave a held partition.

use super::{alter, comments, functions, grants};
use crate::service::{
    inbox::{Inbox, Partition, QualifiedName, SavedRows},
    inspect::FixedFunction,
    postgres::{Sql, sql, sql_file},
};

/// Creates the table, which those can read who can read the partitions.
pub(crate) fn create_table_sql(inbox: &Inbox, table: &QualifiedName) -> Vec<Sql> {
    let mut statements = vec![sql!(
        sql_file!("holds/create_table"),
        table,
        table_name = table.quoted(),
        comment = SavedRows::comment(false),
    )];
    if inbox.parent.has_row_security {
        statements.push(alter::enable_row_security_sql(table));
    }
    statements.extend(grants::restrict_sql(&inbox.parent, vec![table]));
    statements
}

/// Creates the trigger and its function. The condition is always true. It tells the function where
/// to save, and makes PostgreSQL refuse a plain `drop` of that table.
pub(crate) fn create_trigger_sql(
    inbox: &Inbox,
    partition: &QualifiedName,
    table: &QualifiedName,
) -> Vec<Sql> {
    let names = inbox.object_names();
    let mut statements = functions::create_sql(FixedFunction::SaveRow, &inbox.parent, &names);
    statements.push(sql!(
        "create or replace trigger inboxd_hold after delete on {partition}
         for each row when ({table}::regclass is not null) execute function {function}();
         alter table {partition} enable always trigger inboxd_hold",
        partition,
        table = table.quoted(),
        function = names.save_row(),
    ));
    statements
}

pub(crate) fn drop_trigger_sql(partition: &QualifiedName) -> Sql {
    sql!(
        "drop trigger if exists inboxd_hold on {partition}",
        partition
    )
}

/// Marks a partition's saved rows as released. It looks for their table itself, because a run may
/// have created that since the inbox was read.
pub(crate) fn release_sql(inbox: &Inbox, partition: &Partition) -> Option<Sql> {
    let table = inbox.object_names().saved_rows(partition.range.day()?);
    Some(sql!(
        "do $body$ begin
           if obj_description(to_regclass({table_name}), 'pg_class') = {held} then
             comment on table {table} is {released};
           end if;
         end $body$",
        table,
        table_name = table.quoted(),
        held = SavedRows::comment(false),
        released = SavedRows::comment(true),
    ))
}

/// Drops the saved rows of a released hold, whose trigger is gone.
pub(crate) fn drop_table_sql(inbox: &Inbox, table: &QualifiedName) -> Vec<Sql> {
    let drop = sql!(
        sql_file!("holds/drop_table"),
        table,
        table_name = table.quoted(),
        released = SavedRows::comment(true),
    );
    vec![drop, drop_unused_function_sql(inbox)]
}

/// Ends the hold of a partition that is lost. Its saved rows are all that is left of it, so they
/// stay as an ordinary table.
pub(crate) fn give_up_sql(inbox: &Inbox, lost: &Partition) -> Vec<Sql> {
    match SavedRows::of_partition(lost, &inbox.parent) {
        Some(saved) if !saved.is_released => vec![
            comments::unmark_sql(&saved.table),
            drop_unused_function_sql(inbox),
        ],
        Some(_) | None => Vec::new(),
    }
}

/// All holds of an inbox share the function, so it goes with the last one.
fn drop_unused_function_sql(inbox: &Inbox) -> Sql {
    sql!(
        "do $body$ begin
           drop function if exists {function}();
         exception when dependent_objects_still_exist then
         end $body$",
        function = inbox.object_names().save_row()
    )
}
