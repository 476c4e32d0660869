//! Writes the SQL comments in which inboxd stores an inbox's policy and each partition's state.

use super::grants;
use crate::service::{
    inbox::{
        Identifier, Inbox, MARKER, Parent, Partition, PartitionMarker, QualifiedName, StoredPolicy,
        marker,
    },
    postgres::{Sql, sql, sql_file},
};

/// Returns the statement that marks a table as inboxd's. It overwrites any other comment.
pub(crate) fn mark_sql(partition: &QualifiedName) -> Sql {
    sql!(
        "comment on table {partition} is {MARKER}",
        partition,
        MARKER
    )
}

/// Returns the statement that removes a table's comment, so that inboxd no longer manages it.
pub(crate) fn unmark_sql(partition: &QualifiedName) -> Sql {
    sql!("comment on table {partition} is null", partition)
}

/// Stores the policy, and grants access to new consumer roles.
pub(crate) fn store_policy_sql(inbox: &Inbox) -> Vec<Sql> {
    let table = &inbox.parent;
    let mut statements = vec![replace_policy_sql(table, &inbox.stored)];

    let granted = table.stored_consumer_roles();
    for role in &inbox.policy().consumer_roles {
        if !granted.contains(role) {
            statements.push(grants::grant_to_consumer_sql(&table.name, role));
        }
    }
    statements
}

/// Returns the statement that stores the policy, and keeps the user's own lines of the comment. It
/// fails if the comment has changed since `table` was read.
pub(crate) fn replace_policy_sql(table: &Parent, stored: &StoredPolicy) -> Sql {
    let old = table.policy_comment.as_deref();
    let new = stored.to_comment(old);
    replace_comment_sql(&table.name, table.range_column.as_ref(), old, &new)
}

/// Removes the policy from the column comment, and keeps the user's own lines.
pub(crate) fn remove_policy_sql(table: &Parent) -> Sql {
    let old = table.policy_comment.as_deref();
    let new = marker::users_lines(old).join("\n");
    replace_comment_sql(&table.name, table.range_column.as_ref(), old, &new)
}

/// Returns the statement that stores a partition's state in its table comment. It fails if the
/// comment has changed since `partition` was read.
pub(crate) fn replace_marker_sql(partition: &Partition, new: &PartitionMarker) -> Sql {
    let no_column = None;
    replace_comment_sql(
        &partition.name,
        no_column,
        partition.comment.as_deref(),
        &new.to_comment(),
    )
}

/// Replaces the comment on a column, or on the table if `column` is `None`. The statement fails if
/// the comment is no longer `old`.
fn replace_comment_sql(
    table: &QualifiedName,
    column: Option<&Identifier>,
    old: Option<&str>,
    new: &str,
) -> Sql {
    let object = match column {
        Some(column) => sql!("column {table}.{column}", table, column),
        None => sql!("table {table}", table),
    };
    sql!(
        sql_file!("partitions/replace_comment"),
        table,
        table_name = table.quoted(),
        column = column.map(Identifier::as_literal),
        object,
        old,
        new
    )
}
