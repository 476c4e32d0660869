//! Writes the record of checked attachments, whose invariant is in `inbox/attachments.rs`.
//!
//! The server computes the versions, so that the transaction which attaches a table can record it.

use crate::service::{
    inbox::{Inbox, MARKER, NewAttachments, QualifiedName},
    postgres::{Sql, sql, sql_file},
};

/// Records the attachments that were harmless when the inbox was observed.
pub(crate) fn record_harmless_sql(inbox: &Inbox) -> Sql {
    record_sql(inbox, sql!("false"))
}

/// Also records this partition, if it is empty.
pub(crate) fn record_if_empty_sql(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    let is_added = sql!(
        "partition = {name}::regclass and not exists (select from {partition})",
        name = partition.quoted(),
        partition
    );
    record_sql(inbox, is_added)
}

/// Also records this partition with its sub-partitions. The transaction must discard the filter.
pub(crate) fn record_partition_sql(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    let is_added = sql!("partition = {name}::regclass", name = partition.quoted());
    record_sql(inbox, is_added)
}

/// Records all attachments. The transaction must install a guard without a filter.
pub(crate) fn record_all_sql(inbox: &Inbox) -> Sql {
    record_sql(inbox, sql!("true"))
}

fn record_sql(inbox: &Inbox, is_added: Sql) -> Sql {
    let harmless = NewAttachments::of(&inbox.parent).harmless;
    let checked: Vec<String> = harmless.iter().map(|table| table.version.clone()).collect();
    sql!(
        sql_file!("guard/record_attachments"),
        inbox = inbox.name().quoted(),
        function = format!("{}()", inbox.object_names().day_function().quoted()),
        prefix = format!("{MARKER}: "),
        checked,
        is_added,
    )
}
