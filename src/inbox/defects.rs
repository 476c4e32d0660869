//! The one definition of a sound inbox: its key, triggers, indexes and owners.
//! `init`, `adopt`, the plan and the verdict all use it.

use super::{GuardState, Identifier, Key, PartitionBy, QualifiedName, Relation, Table};

/// A difference between a table and what inboxd would have made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    #[error("the table does not exist")]
    NoTable,
    #[error("the table is not an inbox")]
    NotManaged,
    #[error("the inbox was made by inboxd 0.2")]
    OldVersion,
    #[error("the table is not partitioned by {0}")]
    OtherPartitionKey(PartitionBy),
    #[error("the columns of the key are unknown or gone")]
    UnknownKey,
    #[error("a partition has no unique index on the key")]
    MissingKey {
        key: Vec<Identifier>,
        partitions: Vec<QualifiedName>,
    },
    #[error("the guard is missing or disabled")]
    MissingGuard,
    #[error("a further unique index drops new messages")]
    OtherUniqueIndexes(Vec<QualifiedName>),
    #[error("a trigger before inserts can drop new messages")]
    InsertTriggers(Vec<Identifier>),
    #[error("forced row-level security hides messages from the guard")]
    ForcedRowSecurity,
    #[error("a default partition keeps expired days from being removed")]
    DefaultPartition(QualifiedName),
    #[error("some of its objects have another owner")]
    OtherOwner {
        owner: Identifier,
        relations: Vec<QualifiedName>,
        guard_prefix: Option<QualifiedName>,
    },
}

/// How a table is partitioned and its key, or why it does not fit at all.
pub(crate) fn fit(
    table: &Table,
    wanted: Option<PartitionBy>,
) -> Result<(PartitionBy, Key), Defect> {
    match (table.partition_by(), wanted) {
        (None, _) if table.guard.is_some() && GuardState::of(table).is_none() => {
            Err(Defect::OldVersion)
        }
        (None, _) => Err(Defect::OtherPartitionKey(wanted.unwrap_or_default())),
        (Some(found), Some(wanted)) if found != wanted => Err(Defect::OtherPartitionKey(wanted)),
        (Some(found), _) => Ok((found, Key::of(table).ok_or(Defect::UnknownKey)?)),
    }
}

/// The defects of a table that fits. It may have `other_keys` unique keys besides its key.
pub(crate) fn defects(table: &Table, key: &Key, other_keys: usize) -> Vec<Defect> {
    let mut defects = Vec::new();
    let state = GuardState::of(table);
    let takes_rows = |day: &&Relation| {
        !day.is_partitioned
            && state
                .as_ref()
                .zip(day.range())
                .is_none_or(|(state, range)| state.closed_at(range).is_none())
    };
    let open = || table.partitions.iter().filter(takes_rows);

    let keyless = open()
        .filter(|day| !key.is_unique_in(day))
        .map(|day| day.name.clone());
    defects.extend(non_empty(keyless).map(|partitions| Defect::MissingKey {
        key: key.names(),
        partitions,
    }));
    let is_guarded = table.guard.as_ref().is_some_and(|guard| guard.is_enabled)
        && state.is_some()
        && table.has_day_default()
        && !table.key_trigger_columns.is_empty()
        && open().all(|day| day.has_enabled_guard);
    if table.partition_by() == Some(PartitionBy::InboxDay) && !is_guarded {
        defects.push(Defect::MissingGuard);
    }
    let indexes = open().flat_map(|day| key.other_indexes(day).skip(other_keys));
    defects
        .extend(non_empty(indexes.map(|index| index.name.clone())).map(Defect::OtherUniqueIndexes));
    defects.extend(non_empty(table.insert_triggers.clone()).map(Defect::InsertTriggers));
    if table.has_row_security && table.forces_row_security {
        defects.push(Defect::ForcedRowSecurity);
    }
    defects.extend(
        table
            .default_partition()
            .map(|day| Defect::DefaultPartition(day.name.clone())),
    );
    defects.extend(other_owner(table));
    defects
}

fn other_owner(table: &Table) -> Option<Defect> {
    let owner = table.owner.name.clone();
    let foreign = table
        .our_relations()
        .filter(|relation| relation.owner != owner);
    let relations: Vec<_> = foreign.map(|relation| relation.name.clone()).collect();
    let guard = table.guard.as_ref().filter(|guard| guard.owner != owner);
    let guard_prefix = guard.map(|guard| guard.names.prefix.clone());
    (guard.is_some() || !relations.is_empty()).then_some(Defect::OtherOwner {
        owner,
        relations,
        guard_prefix,
    })
}

fn non_empty<T>(items: impl IntoIterator<Item = T>) -> Option<Vec<T>> {
    Some(Vec::from_iter(items)).filter(|items| !items.is_empty())
}
