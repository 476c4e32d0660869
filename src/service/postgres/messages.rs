//! Finds or deletes the rows and the saved copies of a message, given its key's values as strings.

use std::{collections::BTreeMap, iter::zip};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{
    Role, Script, Session, Sql,
    ddl::{lock_limits::SHORT_LOCK_TIMEOUT, partitions},
    key_sql, scan_limit,
    script::LOCK_TIMEOUT,
    sql, sql_file,
};
use crate::service::{
    error::Result,
    inbox::{Column, Inbox, QualifiedName, SavedRows},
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
    /// The columns of the message's row, except those in `hidden`. Numbers have all their digits.
    #[schema(value_type = BTreeMap<String, Value>)]
    pub(crate) row: BTreeMap<String, Box<RawValue>>,
    /// The names of the columns with a long value, and of the JSON, XML and binary columns that are
    /// not null.
    #[serde(default)]
    pub(crate) hidden: Vec<String>,
    /// Says so if the message was found under the hash of the given id. Otherwise `null`.
    pub(crate) note: Option<String>,
}

impl Message {
    /// Stands for the value of a hidden column.
    pub(crate) const NOT_SHOWN: &str = "(not shown, because it may be a payload)";
}

/// A table of saved rows that has a copy of a message, or may have one.
pub(crate) struct SavedCopy {
    pub(crate) saved: SavedRows,
    /// False if a row has the key's values, but perhaps in other columns. Such a row is kept.
    pub(crate) is_certain: bool,
}

/// Finds the rows whose key has the values `key_texts`, without possible payloads. There are several
/// if the message was accepted more than once.
pub(crate) async fn find(
    session: &mut Session,
    inbox: &Inbox,
    key_texts: &[String],
) -> Result<Vec<Message>> {
    let columns = &inbox.parent.columns;
    let shown: Vec<Sql> = columns.iter().map(value_or_presence_sql).collect();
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
    let mut messages: Vec<Message> = session.fetch_value(&role, query).await?;
    for message in &mut messages {
        let is_hidden = |name: &str| columns.iter().any(|it| it.name.0 == name && is_payload(it));
        let row = &mut message.row;
        row.retain(|name, value| !is_hidden(name) || value.get() == "null");
        let names = columns.iter().map(|it| it.name.0.clone());
        message.hidden = names.filter(|it| !message.row.contains_key(it)).collect();
    }
    Ok(messages)
}

fn is_payload(column: &Column) -> bool {
    PAYLOAD_TYPES.contains(&column.base_type.name.as_str())
}

/// Selects a column of the row `stored`. For a payload, it selects `true`, or null if that is null
/// in SQL or in JSON.
fn value_or_presence_sql(column: &Column) -> Sql {
    let name = &column.name;
    if !is_payload(column) {
        sql!("stored.{name}", name)
    } else if column.base_type.name.starts_with("json") {
        sql!(
            "nullif(stored.{name}::text <> 'null', false) as {name}",
            name
        )
    } else {
        sql!("nullif(stored.{name} is not null, false) as {name}", name)
    }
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
) -> Result<Vec<SavedCopy>> {
    let mut copies = Vec::new();
    for saved in SavedRows::of_inbox(&inbox.parent) {
        let query = sql!(
            "select to_json(bool_and(is_copy)) from {table}, lateral ({comparison}) as compared
             where is_copy or may_be_copy",
            table = saved.table,
            comparison = compare_sql(inbox, key_texts),
        );
        if let Some(is_certain) = scan_limit::fetch_json(session, &inbox.parent, query).await? {
            copies.push(SavedCopy { saved, is_certain });
        }
    }
    Ok(copies)
}

/// Returns the query of `sql/holds/compare_key.sql` for this key.
fn compare_sql(inbox: &Inbox, key_texts: &[String]) -> Sql {
    let key = &inbox.key;
    let values = key_sql::literals(key, key_texts);
    let wanted = zip(&key.columns, &values).map(|(column, value)| {
        let position = zip(1.., &inbox.parent.columns).find(|(_, it)| it.name == column.name);
        let position: Option<i32> = position.map(|(position, _)| position);
        let name = column.name.as_literal();
        sql!(
            "({name}, {position}, to_json({value}))",
            name,
            position,
            value
        )
    });
    let columns = key.columns.iter();
    let columns = columns.map(|it| sql!("{name} {base}", name = it.name, base = it.base_type));
    let present = inbox.parent.columns.iter();
    sql!(
        sql_file!("holds/compare_key"),
        present_names = Sql::join(present.map(|it| it.name.as_literal()), ", "),
        wanted = Sql::join(wanted, ", "),
        inbox_oid = inbox.parent.oid,
        columns = Sql::join(columns, ", "),
        matches = key_sql::matches(key, &values),
    )
}

/// Deletes a message that has this many `rows` and its `copies`, and records `event`, in one
/// transaction. Fails as busy if another transaction has locked or changed them.
pub(crate) async fn delete(
    session: &mut Session,
    inbox: &Inbox,
    key_texts: &[String],
    rows: usize,
    copies: &[SavedCopy],
    event: Sql,
) -> Result<()> {
    let values = key_sql::literals(&inbox.key, key_texts);
    let lock_id = inbox.guard.as_ref().map(|guard| {
        let hash = key_sql::hash(&inbox.key, &values, guard.seed);
        key_sql::lock_id(&inbox.key, &values, hash)
    });
    let held = inbox.attached().filter(|partition| partition.is_held());
    let held = held.map(|partition| partitions::within_sql(partition.range, inbox));

    let mut statements = Vec::new();
    statements.extend(copies.iter().map(|SavedCopy { saved, .. }| {
        sql!(
            sql_file!("holds/delete_copies"),
            table = saved.table,
            table_name = saved.table.quoted(),
            others = saved.table.with_suffix("others"),
            comparison = compare_sql(inbox, key_texts),
        )
    }));
    // A redelivery waits for the lock on the key, so that comes last, and nothing waits long then.
    statements.push(sql!(
        "set local lock_timeout = {SHORT_LOCK_TIMEOUT}",
        SHORT_LOCK_TIMEOUT
    ));
    statements.push(sql!(
        sql_file!("holds/delete_message"),
        inbox = inbox.name(),
        matches = key_sql::matches(&inbox.key, &values),
        is_held = Sql::join(held, ", "),
        lock_id,
        rows = rows.to_string(),
    ));
    statements.push(event);

    let role = Role::owner_or_login(&inbox.parent.owner);
    let limit = scan_limit::of_inbox(session, inbox).await?;
    let script = Script::transaction(role, statements).with_timeouts(LOCK_TIMEOUT, limit);
    session.execute(&script).await
}
