//! Writes the SQL comments in which inboxd stores an inbox's policy and each partition's state.

use super::grants;
use crate::service::{
    inbox::{
        Identifier, Inbox, Parent, Partition, PartitionMarker, QualifiedName, StoredPolicy, marker,
    },
    postgres::{Sql, sql, sql_file},
};

/// Returns the statement that marks a table as inboxd's. It overwrites any other comment.
pub(crate) fn mark_sql(partition: &QualifiedName) -> Sql {
    set_marker_sql(partition, &PartitionMarker::default())
}

/// Like [`mark_sql`], with a state.
pub(crate) fn set_marker_sql(partition: &QualifiedName, marker: &PartitionMarker) -> Sql {
    let comment = marker.to_comment();
    sql!(
        "comment on table {partition} is {comment}",
        partition,
        comment
    )
}

/// Returns the statement that fails if a partition's comment has changed since it was read, and
/// that keeps it from changing until the transaction ends.
pub(crate) fn require_unchanged_sql(partition: &Partition) -> Sql {
    let comment = partition.comment.as_deref();
    replace_comment_sql(&partition.name, None, comment, comment.unwrap_or_default())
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

/// Removes inboxd's lines from the comments of a table and of its partitions, so that it is no
/// inbox any more. The statements fail if one of them has changed, for example through a new hold.
pub(crate) fn remove_all_sql(table: &Parent) -> Vec<Sql> {
    let column = table.range_column.as_ref();
    let policy = remove_our_lines_sql(&table.name, column, table.policy_comment.as_deref());
    let partitions = table.partition_relations.iter();
    let markers = partitions.flat_map(|it| remove_marker_sql(&it.name, it.comment.as_deref()));
    policy.into_iter().chain(markers).collect()
}

/// Removes inboxd's line from a partition's comment, as [`remove_all_sql`] does.
pub(crate) fn remove_marker_sql(partition: &QualifiedName, comment: Option<&str>) -> Option<Sql> {
    let no_column = None;
    remove_our_lines_sql(partition, no_column, comment)
}

/// `None` if the comment has only the user's own lines.
fn remove_our_lines_sql(
    table: &QualifiedName,
    column: Option<&Identifier>,
    old: Option<&str>,
) -> Option<Sql> {
    let users_lines = marker::users_lines(old);
    let has_our_line = users_lines.len() < old?.lines().count();
    has_our_line.then(|| replace_comment_sql(table, column, old, &users_lines.join("\n")))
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
