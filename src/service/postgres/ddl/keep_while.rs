//! The `keep_while` setting keeps an expired partition while one of its rows matches a condition.
//!
//! When an operator sets the condition, inboxd creates a function that evaluates it. Maintenance
//! runs call that function, and never execute the text in the stored policy. An inbox has only one
//! such function, so all inboxd processes use the condition that was set last.

use super::grants;
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Identifier, Inbox, ObjectNames, QualifiedName, Settings, StoredPolicy},
    postgres::{
        Role, Script, Session, Sql, ToSql, scan_limit, script::LOCK_TIMEOUT, sql, sql_file,
    },
};

/// Returns a statement that fails if the condition is not valid SQL for this table. It reads no
/// rows.
pub(crate) fn validate_sql(table: &QualifiedName, condition: &str) -> Sql {
    // The alias rejects a condition that uses the inbox's name, which would fail on a partition.
    // The line break ends a `--` comment at the end of the condition.
    let query = format!(
        "select 1 from {} as day where ({condition}\n) limit 0",
        table.quoted()
    );
    sql!(
        "do $body$ declare found_row record; \
         begin for found_row in execute {query} loop end loop; end $body$",
        query
    )
}

/// Returns the statements that create the `keep_while` function, or none without a condition. The
/// condition is run as SQL, so it must come from an operator, never from the stored policy.
pub(crate) fn compile_sql(inbox: &Inbox, condition: Option<&str>) -> Vec<Sql> {
    let Some(condition) = condition else {
        return Vec::new();
    };

    let mut statements = vec![validate_sql(inbox.name(), condition)];
    statements.extend(create_function_sql(inbox, condition));
    statements
}

fn create_function_sql(inbox: &Inbox, condition: &str) -> Vec<Sql> {
    let function = function_name(&inbox.object_names(), &inbox.stored);
    vec![
        sql!(sql_file!("partitions/keep_while"), function, condition),
        grants::revoke_all_on_signature_sql(format!("{}(regclass)", function.quoted())),
    ]
}

/// Returns the statements that replace the function with the current revision. There are none
/// unless it contains the stored condition, which shows that an operator has given that condition.
pub(crate) async fn upgrade_sql(session: &mut Session, inbox: &Inbox) -> Result<Vec<Sql>> {
    match &inbox.policy().keep_while {
        Some(condition) if is_compiled(session, inbox, condition).await? => {
            Ok(create_function_sql(inbox, condition))
        }
        Some(_) | None => Ok(Vec::new()),
    }
}

/// Whether the settings have a condition that the `keep_while` function does not contain yet.
pub(crate) async fn needs_compiling(
    session: &mut Session,
    inbox: &Inbox,
    settings: &Settings,
) -> Result<bool> {
    match settings.condition() {
        Some(condition) => Ok(!is_compiled(session, inbox, condition).await?),
        None => Ok(false),
    }
}

/// Whether the function exists, and has exactly this condition.
async fn is_compiled(session: &mut Session, inbox: &Inbox, condition: &str) -> Result<bool> {
    let schema = inbox.object_names().prefix.schema;
    let place = sql!("nspname = {schema}", schema);
    has_function(session, &inbox.stored, condition, place).await
}

/// Whether a policy has no condition, or `owner` has a function of that policy with exactly its
/// condition. That shows that an operator has given it, even after the inbox was dropped.
pub(crate) async fn was_given(
    session: &mut Session,
    stored: &StoredPolicy,
    owner: &Identifier,
) -> Result<bool> {
    let Some(condition) = &stored.policy.keep_while else {
        return Ok(true);
    };
    let place = sql!(
        "pg_get_userbyid(proowner) = {owner}",
        owner = owner.as_literal()
    );
    has_function(session, stored, condition, place).await
}

/// Whether a function of this policy has exactly the condition, and satisfies the SQL `filter`.
async fn has_function(
    session: &mut Session,
    stored: &StoredPolicy,
    condition: &str,
    filter: Sql,
) -> Result<bool> {
    let query = sql!(
        "select exists (
           select from pg_proc join pg_namespace on pg_namespace.oid = pronamespace
           where {filter} and proname = {name} and strpos(prosrc, {assignment}) > 0
         )",
        filter,
        name = function_name(&ObjectNames::default(), stored).name,
        assignment = format!(":= {};", condition.to_sql()),
    );
    session.fetch_value(&Role::Login, query).await
}

/// Returns statements that fail if a row of the partition matches `keep_while`, if that is set.
pub(crate) fn fail_if_kept_sql(inbox: &Inbox, partition: &QualifiedName) -> Vec<Sql> {
    if inbox.policy().keep_while.is_none() {
        return Vec::new();
    }
    let function = function_name(&inbox.object_names(), &inbox.stored);
    vec![sql!(
        "select {function}({partition}::regclass)",
        function,
        partition = partition.quoted()
    )]
}

/// Returns the name of the `keep_while` function. It contains the inbox's id, so that renaming the
/// inbox does not lose the function.
pub(crate) fn function_name(names: &ObjectNames, stored: &StoredPolicy) -> QualifiedName {
    names
        .prefix
        .sibling(format!("keep_while_{}", stored.id.simple()))
}

/// Whether the stored condition keeps a partition now. It reads the partition, and changes nothing.
/// Fails only if the database is unreachable. After any other error, such as that of a role that is
/// not the owner, the answer is `false`.
pub(crate) async fn keeps(
    session: &mut Session,
    inbox: &Inbox,
    partition: &QualifiedName,
) -> Result<bool> {
    let statements = fail_if_kept_sql(inbox, partition);
    if statements.is_empty() {
        return Ok(false);
    }
    let limit = scan_limit::of_inbox(session, inbox).await?;
    let script = Script::transaction(Role::owner(&inbox.parent.owner), statements)
        .with_timeouts(LOCK_TIMEOUT, limit);
    match session.execute(&script).await {
        Ok(()) => Ok(false),
        Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
        // The function reports a matching row by raising this error.
        Err(error) => Ok(error.kind == ErrorKind::UnfinishedWork),
    }
}
