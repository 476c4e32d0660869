//! Finds or deletes the row and the saved copies of one message, given the values of its key as strings.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::{Role, Session, Sql, ddl::partitions, key_sql, scan_limit, sql};
use crate::service::{
    error::Result,
    inbox::{Identifier, Inbox, QualifiedName, SavedRows},
};

/// Longer values are hidden, because they may be payloads that a read-only token must not see.
const MAX_VALUE_BYTES: u32 = 100;

/// Columns of these types are hidden for the same reason.
const PAYLOAD_TYPES: [&str; 4] = ["json", "jsonb", "bytea", "xml"];

/// A row of a message in an inbox. A message that was accepted twice has two.
#[derive(Debug, Clone, Deserialize, Serialize, ToSchema)]
pub(crate) struct Message {
    #[schema(value_type = String)]
    pub(crate) inbox: QualifiedName,
    #[schema(value_type = String)]
    pub(crate) partition: QualifiedName,
    /// The columns of the message's row. JSON, XML and binary columns, and long values, are
    /// left out.
    #[schema(value_type = std::collections::BTreeMap<String, Value>)]
    pub(crate) row: Map<String, Value>,
    /// Says so if the message was found under the hash of the given id. Otherwise `null`.
    pub(crate) note: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Deletion {
    Deleted,
    NotFound,
    InProgress,
}

/// Finds the rows whose key has the values `key_texts`, without possible payloads. There are several
/// if the message was accepted more than once.
pub(crate) async fn find(
    session: &mut Session,
    inbox: &Inbox,
    key_texts: &[String],
) -> Result<Vec<Message>> {
    let shown: Vec<Sql> = inbox
        .parent
        .columns
        .iter()
        .filter(|column| !PAYLOAD_TYPES.contains(&column.base_type.name.as_str()))
        .map(|column| sql!("stored.{name}", name = column.name))
        .collect();
    let values = key_sql::literals(&inbox.key, key_texts);

    let query = sql!(
        "select coalesce(json_agg(found.* order by found.partition), '[]') from (
           select {name} as inbox, {partition} as partition, (
             select coalesce(json_object_agg(field.key, field.value), '{}')
             from (select {shown}) as shown, json_each(to_json(shown.*)) as field
             where octet_length(field.value::text) <= {MAX_VALUE_BYTES}
           ) as row
           from {inbox} as stored where {matches}
         ) as found",
        name = inbox.name().quoted(),
        inbox = inbox.name(),
        partition = partition_name_sql(inbox),
        shown,
        matches = key_sql::matches(&inbox.key, &values),
        MAX_VALUE_BYTES,
    );
    let role = Role::owner_or_login(&inbox.parent.owner);
    session.fetch_value(&role, query).await
}

/// Returns the expression for the name of the partition that contains the row `stored`.
fn partition_name_sql(inbox: &Inbox) -> Sql {
    let mut names = Vec::new();
    // In a distributed inbox, `tableoid` names a shard. The bounds find its partition.
    if inbox.parent.is_distributed() {
        names.extend(inbox.attached().map(|partition| {
            sql!(
                "case when {within} then {name} end",
                within = partitions::within_sql(partition.range, inbox),
                name = partition.name.quoted()
            )
        }));
    }
    names.push(sql!("stored.tableoid::regclass::text"));
    sql!("coalesce({names})", names = Sql::join(names, ", "))
}

/// Returns the tables of saved rows that have a copy of the message. It reads each of them whole.
pub(crate) async fn find_saved_copies(
    session: &mut Session,
    inbox: &Inbox,
    key_texts: &[String],
) -> Result<Vec<SavedRows>> {
    let mut copies = Vec::new();
    for saved in SavedRows::of_inbox(&inbox.parent) {
        let query = sql!(
            "select to_json(exists (select from {table} where {is_copy}))",
            table = saved.table,
            is_copy = is_copy_sql(inbox, key_texts),
        );
        if scan_limit::fetch_json(session, &inbox.parent, query).await? {
            copies.push(saved);
        }
    }
    Ok(copies)
}

/// Returns the condition that `saved_row` has this key.
///
/// A JSON payload can have escapes that PostgreSQL stores but cannot parse, such as `\u0000`. They
/// are removed first. A key has only those for control characters, which stay.
fn is_copy_sql(inbox: &Inbox, key_texts: &[String]) -> Sql {
    const ESCAPES: &str = r"(\\\\|\\u00(?!00)[01].)|\\u....";
    let key = &inbox.key;
    let columns = key.columns.iter();
    let columns = columns.map(|it| sql!("{name} {base}", name = it.name, base = it.base_type));
    sql!(
        "exists (
           select from json_to_record(regexp_replace(saved_row::text, {ESCAPES}, {kept}, 'g')::json)
             as stored ({columns})
           where {matches}
         )",
        ESCAPES,
        kept = r"\1",
        columns = Sql::join(columns, ", "),
        matches = key_sql::matches(key, &key_sql::literals(key, key_texts)),
    )
}

/// Deletes a message and its `copies` while holding the guard's lock on its key, and records
/// `event` if it existed.
/// Returns [`Deletion::InProgress`], without waiting, if another transaction has that lock.
///
/// `event` must be an `insert … select` without a `where` clause, because one is appended to it.
pub(crate) async fn delete(
    session: &mut Session,
    inbox: &Inbox,
    key_texts: &[String],
    copies: &[SavedRows],
    event: Sql,
) -> Result<Deletion> {
    let values = key_sql::literals(&inbox.key, key_texts);
    let lock_id = inbox.guard.as_ref().map(|guard| {
        let hash = key_sql::hash(&inbox.key, &values, guard.seed);
        key_sql::lock_id(&inbox.key, &values, hash)
    });

    let delete_copies = copies.iter().map(|saved| {
        sql!(
            "{name} as (delete from {table} where exists (table deleted) and {is_copy}),",
            name = Identifier(saved.table.name.clone()),
            table = saved.table,
            is_copy = is_copy_sql(inbox, key_texts),
        )
    });

    // Without a guard there is no lock to take. Its id is then null, which `is not false` accepts.
    let statement = sql!(
        "with lock as materialized (
           select pg_try_advisory_xact_lock({lock_id}) is not false as is_ours
         ), deleted as (
           delete from {inbox} as stored where {matches} and (select is_ours from lock) returning 1
         ), {delete_copies} event as ({event} where exists (table deleted))
         select to_json(case
           when not is_ours then 'in_progress'
           when exists (table deleted) then 'deleted'
           else 'not_found'
         end) from lock",
        inbox = inbox.name(),
        lock_id,
        matches = key_sql::matches(&inbox.key, &values),
        delete_copies = Sql::join(delete_copies, " "),
        event,
    );
    let role = Role::owner_or_login(&inbox.parent.owner);
    let limit = scan_limit::of_inbox(session, inbox).await?;
    session.fetch_json(&role, statement, limit).await
}
