//! The `keep_while` setting keeps an expired partition while one of its rows matches a condition.
//!
//! A configured condition is compiled into a function; the copy in the stored policy is never run.
//! An inbox has one such function, so the condition stored last applies to all inboxd processes.

use super::grants;
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{ObjectNames, QualifiedName, StoredPolicy},
    inspect::Inbox,
    postgres::{Session, Sql, sql, sql_file},
};

/// Fails if the condition is not valid SQL for this table. The check reads no rows.
pub(crate) fn validate(table: &QualifiedName, condition: &str) -> Sql {
    // The alias rejects a condition that uses the inbox's name, which would fail on a partition.
    let query = format!(
        "select from {} as day where ({condition}\n) limit 0",
        table.quoted()
    );
    sql!(
        "do $body$ declare found_row record; \
         begin for found_row in execute {query} loop end loop; end $body$",
        query
    )
}

/// Creates the `keep_while` function, but only if this process is configured with the condition.
pub(crate) fn compile(inbox: &Inbox) -> Vec<Sql> {
    let is_current = |condition: &&String| inbox.policy().keep_while.as_ref() == Some(condition);
    let Some(condition) = inbox.settings.keep_while.as_ref().filter(is_current) else {
        return Vec::new();
    };
    let function = function(&inbox.object_names(), &inbox.stored);
    vec![
        validate(inbox.name(), condition),
        sql!(sql_file!("partitions/keep_while"), function, condition),
        grants::revoke_all_on_function(&function, "regclass"),
    ]
}

/// Returns statements that fail if a row of the partition matches `keep_while`, if that is set.
///
/// They first recreate the condition's function if possible, in case somebody has dropped it.
pub(crate) fn check(inbox: &Inbox, partition: &QualifiedName) -> Vec<Sql> {
    let mut statements = compile(inbox);
    if inbox.policy().keep_while.is_some() {
        statements.push(call(inbox, partition));
    }
    statements
}

/// The function is named after the inbox's id, so that renaming the inbox does not lose it.
pub(crate) fn function(names: &ObjectNames, stored: &StoredPolicy) -> QualifiedName {
    names
        .prefix
        .sibling(format!("keep_while_{}", stored.id.simple()))
}

/// Whether the stored condition keeps a day now. It reads the day, and changes nothing. If the
/// condition cannot be evaluated, as by a role that is not the owner, the answer is `false`.
pub(crate) async fn keeps(
    session: &mut Session,
    inbox: &Inbox,
    day: &QualifiedName,
) -> Result<bool> {
    if inbox.policy().keep_while.is_none() {
        return Ok(false);
    }
    match session
        .execute_as(&inbox.parent.owner, vec![call(inbox, day)])
        .await
    {
        Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
        result => Ok(result.is_err_and(|error| error.kind == ErrorKind::UnfinishedWork)),
    }
}

fn call(inbox: &Inbox, day: &QualifiedName) -> Sql {
    let function = function(&inbox.object_names(), &inbox.stored);
    sql!(
        "select {function}({day}::regclass)",
        function,
        day = day.quoted()
    )
}
