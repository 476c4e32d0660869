//! Checks whether the publications that include an inbox are safe for logical replication.

use crate::service::inbox::{Identifier, Inbox, Parent, Publication};

/// Why the subscriber of a publication would stop, or miss messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SubscriberRisk {
    #[error("The publication gets a new table each day, which stops a subscriber that lacks it")]
    NewTables,
    #[error("The publication lists single days, not the inbox, so a subscriber misses other days")]
    SingleDays,
    #[error(
        "The publication leaves out deletes. When a duplicate's row moves to another day, it \
         arrives as a second insert, which stops a subscriber that has a primary key"
    )]
    NoDeletes,
    #[error(
        "The move of a duplicate needs replica identity full, which PostgreSQL refuses with a \
         column list, and since version 18 with a generated column. Duplicates and updates can \
         fail, or stop a subscriber"
    )]
    NoFullIdentity,
}

/// The publications that include the table, one of its partitions, or the partitions' schema.
pub(crate) fn publications_of(table: &Parent, all: &[Publication]) -> Vec<Publication> {
    all.iter()
        .filter(|publication| {
            includes_parent(publication, table)
                || lists_a_day(publication, table)
                || includes_our_schema(publication, table)
        })
        .cloned()
        .collect()
}

/// The publications that would break a subscriber, except those an operator has acknowledged.
/// The inbox need not exist yet.
pub(crate) fn risky_publications(inbox: &Inbox) -> Vec<(&Identifier, SubscriberRisk)> {
    let acknowledged = &inbox.stored.acknowledged_publications;
    inbox
        .parent
        .publications
        .iter()
        .filter(|publication| !acknowledged.contains(&publication.name))
        .filter_map(|publication| Some((&publication.name, risk(publication, inbox)?)))
        .collect()
}

/// How a publication would break a subscriber. `None` if it is safe.
fn risk(publication: &Publication, inbox: &Inbox) -> Option<SubscriberRisk> {
    let table = &inbox.parent;
    let partition_schema = inbox.object_names().prefix.schema;
    if publication.is_for_all_tables || publication.schemas.contains(&partition_schema) {
        return Some(SubscriberRisk::NewTables);
    }
    if !includes_parent(publication, table) {
        return lists_a_day(publication, table).then_some(SubscriberRisk::SingleDays);
    }
    if !publication.is_via_root {
        return Some(SubscriberRisk::NewTables);
    }

    // The remaining risks come from the rows that the guard moves.
    if !table.is_guarded() {
        return None;
    }
    if publication.omits_deletes {
        return Some(SubscriberRisk::NoDeletes);
    }

    // The partitions' primary key can identify a row, unless the key is nullable or the
    // subscriber may use another unique key.
    let needs_full = inbox.key.is_nullable() || inbox.stored.other_keys > 0;
    if publication.has_column_list(table.oid) || (needs_full && table.has_unpublished_column()) {
        return Some(SubscriberRisk::NoFullIdentity);
    }
    None
}

fn includes_parent(publication: &Publication, table: &Parent) -> bool {
    publication.is_for_all_tables
        || publication.lists(table.oid)
        || publication.schemas.contains(&table.name.schema)
}

fn lists_a_day(publication: &Publication, table: &Parent) -> bool {
    table
        .partitions
        .iter()
        .any(|day| publication.lists(day.oid))
}

fn includes_our_schema(publication: &Publication, table: &Parent) -> bool {
    table
        .objects
        .as_ref()
        .is_some_and(|objects| publication.schemas.contains(&objects.names.prefix.schema))
}
