//! Checks whether the publications that include an inbox are safe for logical replication.

use super::{Inbox, Parent, Publication};
use crate::service::inbox::Identifier;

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

impl Publication {
    /// The publications that include the table, one of its partitions, or the partitions' schema.
    pub(crate) fn of_table(all: &[Self], table: &Parent) -> Vec<Self> {
        let ours = table.objects.as_ref().map(|ours| &ours.names.prefix.schema);
        let matters = |one: &&Self| {
            one.includes(table)
                || one.includes_a_day(table)
                || ours.is_some_and(|schema| one.schemas.contains(schema))
        };
        all.iter().filter(matters).cloned().collect()
    }

    /// How this publication would break a subscriber, if at all. The inbox need not exist yet.
    pub(crate) fn risk(&self, inbox: &Inbox) -> Option<SubscriberRisk> {
        let table = &inbox.parent;
        if self.is_for_all_tables || self.schemas.contains(&inbox.object_names().prefix.schema) {
            Some(SubscriberRisk::NewTables)
        } else if !self.includes(table) {
            self.includes_a_day(table)
                .then_some(SubscriberRisk::SingleDays)
        } else if !self.is_via_root {
            Some(SubscriberRisk::NewTables)
        } else if !table.is_guarded() {
            None
        } else if self.omits_deletes {
            Some(SubscriberRisk::NoDeletes)
        } else {
            // The partitions' primary key can identify a row, unless the key is nullable or the
            // subscriber may use another unique key.
            let needs_full = inbox.key.is_nullable() || inbox.stored.other_keys > 0;
            (self.has_column_list(table) || needs_full && table.has_unpublished_column())
                .then_some(SubscriberRisk::NoFullIdentity)
        }
    }

    /// Whether the publication lists the table by name, rather than through a schema or all tables.
    pub(crate) fn names(&self, table: &Parent) -> bool {
        self.tables.contains(&table.oid)
    }

    pub(super) fn has_column_list(&self, table: &Parent) -> bool {
        self.tables_with_column_list.contains(&table.oid)
    }

    fn includes(&self, table: &Parent) -> bool {
        self.is_for_all_tables || self.names(table) || self.schemas.contains(&table.name.schema)
    }

    fn includes_a_day(&self, table: &Parent) -> bool {
        let mut days = table.partitions.iter();
        days.any(|day| self.tables.contains(&day.oid))
    }
}

impl Inbox {
    /// The publications that would break a subscriber, except those an operator has acknowledged.
    pub(crate) fn risky_publications(&self) -> Vec<(&Identifier, SubscriberRisk)> {
        let known = &self.stored.acknowledged_publications;
        let publications = self.parent.publications.iter();
        publications
            .filter(|one| !known.contains(&one.name))
            .filter_map(|one| Some((&one.name, one.risk(self)?)))
            .collect()
    }
}
