//! Checks whether the publications that include an inbox are safe for logical replication.

use crate::service::inbox::{Identifier, Inbox, Parent, Publication};

/// Why the subscriber of a publication would stop, or miss messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SubscriberRisk {
    #[error(
        "With daily partitions, the publication gains a new table each day. Replication stops on a \
         subscriber that does not have the new table"
    )]
    NewTables,
    #[error(
        "The publication lists individual partitions instead of the inbox table, so a subscriber \
         does not receive the rows of the partitions that are not listed"
    )]
    SinglePartitions,
    #[error(
        "The publication does not publish deletes. When a duplicate arrives, inboxd can move the \
         stored row to another partition. PostgreSQL replicates that move as a delete and an \
         insert, so a subscriber keeps the old row and receives a second insert of the same \
         message. This stops replication if the subscriber's table has a primary key"
    )]
    NoDeletes,
    #[error(
        "When a duplicate arrives, inboxd can move the stored row to another partition. \
         Replicating that move requires replica identity full. PostgreSQL does not support that \
         setting if the publication has a column list. Since version 18, a generated column in the \
         table prevents it too. As a result, any update and the insert of any duplicate can fail \
         with an error, or can stop replication on a subscriber"
    )]
    NoFullIdentity,
}

/// The publications that include the table, one of its partitions, or the partitions' schema.
pub(crate) fn publications_of(table: &Parent, all: &[Publication]) -> Vec<Publication> {
    all.iter()
        .filter(|publication| {
            includes_parent(publication, table)
                || lists_a_partition(publication, table)
                || includes_partition_schema(publication, table)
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
        .filter_map(|publication| Some((&publication.name, subscriber_risk(publication, inbox)?)))
        .collect()
}

/// Whether a publication includes each table that inboxd creates for the inbox.
pub(crate) fn publishes_new_tables(inbox: &Inbox) -> bool {
    let table = &inbox.parent;
    let mut publications = table.publications.iter();
    publications.any(|it| it.is_for_all_tables || includes_partition_schema(it, table))
}

/// How a publication would break a subscriber. `None` if it is safe.
fn subscriber_risk(publication: &Publication, inbox: &Inbox) -> Option<SubscriberRisk> {
    let table = &inbox.parent;
    let partition_schema = inbox.object_names().prefix.schema;
    if publication.is_for_all_tables || publication.schemas.contains(&partition_schema) {
        return Some(SubscriberRisk::NewTables);
    }
    if !includes_parent(publication, table) {
        return lists_a_partition(publication, table).then_some(SubscriberRisk::SinglePartitions);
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

fn lists_a_partition(publication: &Publication, table: &Parent) -> bool {
    table
        .partition_relations
        .iter()
        .any(|partition| publication.lists(partition.oid))
}

fn includes_partition_schema(publication: &Publication, table: &Parent) -> bool {
    table
        .objects
        .as_ref()
        .is_some_and(|objects| publication.schemas.contains(&objects.names.prefix.schema))
}

#[cfg(test)]
mod tests {
    use super::{SubscriberRisk::*, *};
    use crate::service::fixtures::*;

    fn first_risk(facts: &Facts) -> Option<SubscriberRisk> {
        risky_publications(&facts.inbox())
            .pop()
            .map(|(_, risk)| risk)
    }

    /// Adds a publication that lists no table.
    fn publish_nothing(facts: &mut Facts) -> &mut Publication {
        let publication = facts.publish();
        publication.tables.clear();
        publication
    }

    #[test]
    fn a_publication_concerns_an_inbox_if_it_includes_any_part_of_it() {
        cases! {
            given facts = Facts::guarded();
            check publications_of(&facts.table, &facts.table.publications).len();

            facts.publish() => 1;
            publish_nothing(&mut facts).tables.push(122) => 1;
            publish_nothing(&mut facts).tables.push(999) => 0;
            publish_nothing(&mut facts).is_for_all_tables = true => 1;
            publish_nothing(&mut facts).schemas.push("public".into()) => 1;
            publish_nothing(&mut facts).schemas.push("days".into()) => 1;
            publish_nothing(&mut facts).schemas.push("sales".into()) => 0;
        }
    }

    #[test]
    fn only_a_publication_of_the_whole_inbox_as_one_table_is_safe() {
        cases! {
            given facts = Facts::guarded();
            check first_risk(&facts);

            facts.publish() => None;
            publish_nothing(&mut facts) => None;
            publish_nothing(&mut facts).schemas.push("public".into()) => None;
            facts.publish().is_via_root = false => Some(NewTables);
            facts.publish().is_for_all_tables = true => Some(NewTables);
            facts.publish().schemas.push("days".into()) => Some(NewTables);
            facts.publish().tables = vec![122] => Some(SinglePartitions);
            facts.publish().omits_deletes = true => Some(NoDeletes);
            facts.publish().tables_with_column_list = vec![1] => Some(NoFullIdentity);
            {
                facts.publish().is_via_root = false;
                facts.change_policy(|stored| {
                    stored.acknowledged_publications.insert(id("feed"));
                });
            } => None;
        }
        cases! {
            given facts = Facts::by_message_id();
            check first_risk(&facts);

            facts.publish().omits_deletes = true => None;
            facts.publish().is_via_root = false => Some(NewTables);
        }
    }

    #[test]
    fn a_generated_column_is_a_risk_only_if_the_key_cannot_identify_a_row() {
        let on_postgresql_18 = Facts::guarded().with(|facts| {
            facts.publish();
            facts.table.server_version = 180_000;
            facts.column("consumer").is_generated = true;
        });
        cases! {
            given facts = on_postgresql_18.clone();
            check first_risk(&facts);

            unchanged() => None;
            facts.column("message_id").is_not_null = false => Some(NoFullIdentity);
            facts.change_policy(|stored| stored.other_keys = 1) => Some(NoFullIdentity);
            {
                facts.column("message_id").is_not_null = false;
                facts.column("consumer").is_generated = false;
            } => None;
        }
    }
}
