//! The statements that install the guard of an inbox. `init`, `adopt` and the repair share them.

use super::Guard;
use crate::service::{
    inbox::{Day, GuardState, Inbox, MARKER},
    inspect::FixedFunction,
    postgres::{
        Sql,
        ddl::{functions, grants},
        key_sql, sql, sql_file,
    },
};

/// Creates a temporary default for `inbox_day`, used until the guard is installed. It is a function
/// from the start, because an ORM would cache a constant default and keep sending it.
pub(crate) fn create_day_function_sql(inbox: &Inbox, day: Day) -> Sql {
    sql!(
        "create or replace function {function}() returns date language sql stable return {day};
grant execute on function {function}() to public",
        function = inbox.object_names().day_function(),
        day,
    )
}

/// Creates the guard's functions and sequence, with only `day` open. The inbox need not exist yet.
pub(crate) fn create_sql(inbox: &Inbox, day: Day) -> Vec<Sql> {
    let seed = fastrand::i64(0..);
    let mut guard = Guard::new(inbox, GuardState::new(seed, day));
    create_objects_sql(&mut guard)
}

/// Creates the triggers that call the guard's functions. This waits for all writers of the inbox.
pub(crate) fn triggers_sql(inbox: &Inbox) -> Sql {
    let names = inbox.object_names();
    sql!(
        sql_file!("guard/triggers"),
        inbox = inbox.name(),
        guard = names.guard(),
        keep_key = names.keep_key(),
        key = inbox.key.names(),
        old_key = key_sql::fields(&inbox.key, "old"),
        new_key = key_sql::fields(&inbox.key, "new"),
    )
}

/// Creates or replaces the sequence and the functions of a guard, and sets their privileges.
pub(crate) fn create_objects_sql(guard: &mut Guard) -> Vec<Sql> {
    let mut statements = create_sequence_sql(guard);
    // The owner cannot replace a function that it may not execute, so restore that privilege first.
    for function in guard.parent.functions() {
        if !function.owner_may_execute {
            statements.push(sql!(
                "grant execute on function {function}() to {owner}",
                function = function.name,
                owner = function.owner,
            ));
        }
    }

    statements.extend(functions::create_sql(
        FixedFunction::KeepKey,
        &guard.parent,
        &guard.names,
    ));
    statements.extend(guard.save_sql());
    statements.push(grants::revoke_all_on_function_sql(&guard.names.guard()));
    statements
}

fn create_sequence_sql(guard: &Guard) -> Vec<Sql> {
    let sequence = guard.names.sequence();
    let mut statements = vec![
        sql!("create sequence if not exists {sequence}", sequence),
        sql!(
            "comment on sequence {sequence} is {comment}",
            sequence,
            comment = format!("{MARKER}: the latest day with messages"),
        ),
    ];
    statements.extend(grants::restrict_sql(&guard.parent, vec![&sequence]));
    statements
}
