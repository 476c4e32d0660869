//! The table that `inboxd init` creates. For other columns, users create a table and adopt it.

use uuid::Uuid;

use super::{alter, comments, keep_while, partitions, schemas, triggers};
use crate::service::{
    inbox::{Day, Inbox, PartitionBy, QualifiedName, Settings},
    postgres::{Role, Script, Sql, guard, sql},
};

/// It quotes PostgreSQL's message, so that a search for the error finds it.
pub(crate) const NO_CONFLICT_TARGET: &str = "Insert with `on conflict do nothing`. On an inbox, \
    `on conflict (message_id)` fails with 42P10, \"there is no unique or exclusion constraint \
    matching the ON CONFLICT specification\".";

/// Creates the inbox with its policy and with today's partition, in one transaction.
pub(crate) fn create_sql(inbox: &Inbox, settings: &Settings, today: Day) -> Script {
    let mut statements = vec![schemas::take_names_sql(inbox)];
    match inbox.partition_by {
        PartitionBy::MessageId => {
            statements.push(create_parent_sql(inbox, sql!("primary key (message_id)")));
        }
        PartitionBy::InboxDay => {
            // The guard comes first, because the default of `inbox_day` calls its day function.
            statements.extend(guard::create_sql(inbox, today));
            statements.extend([
                create_parent_sql(inbox, partitions::day_column_sql(inbox)),
                alter::replica_identity_sql(inbox.name(), inbox.parent.replica_identity),
                guard::triggers_sql(inbox),
                sql!(
                    "comment on table {inbox} is {text}",
                    inbox = inbox.name(),
                    text = NO_CONFLICT_TARGET
                ),
            ]);
        }
    }
    statements.extend(triggers::create_ctid_check_sql(inbox));
    statements.extend(triggers::create_change_function_sql(inbox));
    statements.extend(partitions::create_for_day_sql(inbox, today));
    if inbox.partition_by == PartitionBy::InboxDay {
        statements.push(guard::attachments::record_all_sql(inbox));
    }
    statements.extend(comments::store_policy_sql(inbox));
    statements.extend(keep_while::compile_sql(inbox, settings.condition()));
    Script::transaction(Role::owner(&inbox.parent.owner), statements)
}

/// Returns the `create table` of the inbox. `last_line` is its primary key or its day column.
fn create_parent_sql(inbox: &Inbox, last_line: Sql) -> Sql {
    sql!(
        "create table {inbox} (
  message_id   uuid not null,
  topic        varchar(255) not null,
  processed_at timestamptz default now(),
  {last_line}
) partition by range ({column})",
        inbox = inbox.name(),
        column = inbox.parent.range_column,
        last_line,
    )
}

/// An example insert for users. Its id is a UUIDv7 from today, which every kind of inbox accepts.
pub(crate) fn example_insert_sql(inbox: &QualifiedName, today: Day) -> String {
    let milliseconds = today.start().timestamp_millis().unsigned_abs();
    // Any bytes will do. Fixed ones give the same example all day.
    let random_bytes = [7; 10];
    let id = uuid::Builder::from_unix_timestamp_millis(milliseconds, &random_bytes).into_uuid();
    let table = if *inbox == QualifiedName::default_inbox() {
        inbox.short()
    } else {
        inbox.quoted()
    };
    format!("{};", insert_sql(&table, id, "orders"))
}

/// Returns the insert of one message. The caller must already have quoted `table` as SQL requires.
pub(crate) fn insert_sql(table: &str, id: Uuid, topic: &str) -> Sql {
    sql!(
        "insert into {table} (message_id, topic) values ({id}, {topic}) on conflict do nothing",
        table = Sql::from_catalog(table),
        id,
        topic
    )
}
