//! The table, the triggers and the function that save the rows which leave a held partition.

use super::{
    comments, functions, grants,
    lock_limits::{self, LockMode},
    triggers,
};
use crate::service::{
    inbox::{Day, Inbox, Partition, QualifiedName, SavedRowsState, Stage},
    inspect::FixedFunction,
    postgres::{Sql, advisory_locks::HOLDS_LOCK, sql, sql_file},
};

/// Prepares the function, and the table that those can read who can read the partitions. The
/// statements block nobody.
pub(crate) fn prepare_sql(inbox: &Inbox, partition: &Partition, day: Day) -> Vec<Sql> {
    let names = inbox.object_names();
    let table = names.saved_rows(day);
    let mut statements = vec![sql!(
        sql_file!("holds/prepare_table"),
        HOLDS_LOCK,
        partition = partition.name,
        partition_name = partition.name.quoted(),
        table,
        table_name = table.quoted(),
        has_row_security = inbox.parent.has_row_security,
        released = SavedRowsState::Released.to_comment(),
    )];
    statements.extend(grants::restrict_sql(&inbox.parent, vec![&table]));
    statements.extend(functions::create_sql(
        FixedFunction::SaveRow,
        &inbox.parent,
        &names,
    ));
    statements
}

/// Marks the prepared table as held, and creates the triggers. Only the last statements block
/// inserts.
pub(crate) fn begin_sql(inbox: &Inbox, partition: &Partition, day: Day) -> Vec<Sql> {
    let names = inbox.object_names();
    let table = names.saved_rows(day);
    let state = if partition.has_lost_saved_rows {
        SavedRowsState::Damaged
    } else {
        SavedRowsState::Held
    };

    // If the partition has been saving to a table that somebody has renamed, that one is theirs.
    let mut statements = vec![release_sql(inbox, partition, day), mark_sql(&table, state)];
    let lock = LockMode::ShareRowExclusive;
    statements.extend(lock_limits::lock_briefly_sql(inbox, &partition.name, lock));
    statements.push(sql!(
        sql_file!("holds/triggers"),
        partition = partition.name,
        table,
        table_name = table.quoted(),
        save_row = names.save_row(),
        note_change = names.note_change(),
    ));
    statements
}

pub(crate) fn mark_sql(table: &QualifiedName, state: SavedRowsState) -> Sql {
    let comment = state.to_comment();
    sql!("comment on table {table} is {comment}", table, comment)
}

/// Stops the saving, and blocks nobody.
pub(crate) fn release_sql(inbox: &Inbox, partition: &Partition, day: Day) -> Sql {
    sql!(
        sql_file!("holds/release"),
        table_name = inbox.object_names().saved_rows(day).quoted(),
        partition_name = partition.name.quoted(),
        released = SavedRowsState::Released.to_comment(),
    )
}

pub(crate) fn drop_trigger_sql(inbox: &Inbox, partition: &QualifiedName) -> [Sql; 2] {
    let drop = sql!(
        "drop trigger if exists inboxd_hold on {partition}",
        partition
    );
    [drop, drop_unused_function_sql(inbox)]
}

/// Drops the saved rows of a partition that this transaction has dropped, unless another partition
/// of the same day still exists. It fails at once if they are being read.
pub(crate) fn drop_table_sql(inbox: &Inbox, partition: &Partition) -> Option<Sql> {
    let saved = partition.saved_rows.as_ref()?;
    let of_same_day = inbox.partitions.iter();
    let of_same_day: Vec<u32> = of_same_day
        .filter(|other| other.stage != Stage::Gone && saved.belongs_to(other.range))
        .map(|other| other.oid)
        .collect();
    Some(sql!(
        "do $body$ begin
           if obj_description({oid}, 'pg_class') is not null
             and not exists (select from pg_class where oid in ({of_same_day}))
           then
             {drop};
           end if;
         end $body$",
        oid = saved.oid,
        of_same_day,
        drop = Sql::join(lock_limits::drop_table_sql(&saved.table), "; "),
    ))
}

/// Makes saved rows an ordinary table, because their partition is kept or is lost.
pub(crate) fn give_up_sql(table: &QualifiedName) -> Vec<Sql> {
    let mut statements = lock_limits::lock_if_unused_sql(table);
    statements.push(triggers::drop_change_trigger_sql(table));
    statements.push(comments::unmark_sql(table));
    statements
}

/// All holds of an inbox share the function, so it goes with the last trigger.
pub(crate) fn drop_unused_function_sql(inbox: &Inbox) -> Sql {
    sql!(
        "do $body$ begin
           drop function if exists {function}();
         exception when dependent_objects_still_exist then
         end $body$",
        function = inbox.object_names().save_row()
    )
}
