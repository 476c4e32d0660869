//! The one definition of a sound inbox: its columns, keys, triggers and owners.
//! `init`, the plan and the verdict all use it.

use chrono::{DateTime, Utc};

use super::{GuardState, Identifier, PartitionBy, QualifiedName, Relation, Table};

const COLUMNS: [(&str, &[&str]); 3] = [
    ("message_id", &["uuid"]),
    ("topic", &["character varying", "text"]),
    ("processed_at", &["timestamp with time zone"]),
];

/// A difference between a table and what inboxd would have made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    #[error("the table does not exist")]
    NoTable,
    #[error("the table is not an inbox")]
    NotManaged,
    #[error("an adoption was interrupted")]
    InterruptedAdoption { deadline: DateTime<Utc> },
    #[error("the table is not partitioned by {0}")]
    OtherPartitionKey(PartitionBy),
    #[error("the table has no column {name} {type_name} not null")]
    MissingColumn {
        name: &'static str,
        type_name: &'static str,
    },
    #[error("the column {0} needs a default")]
    RequiredColumn(Identifier),
    #[error("a partition has no unique key on message_id")]
    MissingKey(Vec<QualifiedName>),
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
        function: Option<QualifiedName>,
    },
}

impl Defect {
    /// Whether the table does not fit at all. Nothing is planned for it then.
    pub(crate) fn is_misfit(&self) -> bool {
        matches!(
            self,
            Self::InterruptedAdoption { .. }
                | Self::OtherPartitionKey(_)
                | Self::MissingColumn { .. }
        )
    }
}

/// All defects of a table that should be partitioned by `partition_by`, the misfits first.
pub(crate) fn defects(table: &Table, partition_by: PartitionBy, now: DateTime<Utc>) -> Vec<Defect> {
    let mut defects = Vec::new();
    defects.extend(
        table
            .adoption_deadline
            .map(|deadline| Defect::InterruptedAdoption { deadline }),
    );
    if table.partition_by() != Some(partition_by) {
        defects.push(Defect::OtherPartitionKey(partition_by));
    }
    defects.extend(columns(table));

    let takes_rows = |day: &&Relation| day.range().is_none_or(|range| !range.ends_by(now));
    let open = || table.partitions.iter().filter(takes_rows);
    let keyless = open()
        .filter(|day| !day.has_key)
        .map(|day| day.name.clone());
    defects.extend(non_empty(keyless).map(Defect::MissingKey));
    let is_guarded = table.guard.as_ref().is_some_and(|guard| guard.is_enabled)
        && GuardState::of(table).is_some()
        && open().all(|day| day.has_enabled_guard);
    if partition_by == PartitionBy::ProcessedAt && !is_guarded {
        defects.push(Defect::MissingGuard);
    }
    let indexes = open().flat_map(|day| day.other_unique_indexes.clone());
    defects.extend(non_empty(indexes).map(Defect::OtherUniqueIndexes));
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

fn columns(table: &Table) -> Vec<Defect> {
    let mut defects = Vec::new();
    for (name, types) in COLUMNS {
        let found = table.columns.iter().find(|column| column.name.0 == name);
        if !found.is_some_and(|column| column.is_not_null && types.contains(&&*column.type_name)) {
            defects.push(Defect::MissingColumn {
                name,
                type_name: types[0],
            });
        }
    }
    for column in &table.columns {
        let is_standard = COLUMNS.iter().any(|(name, _)| column.name.0 == *name);
        if column.is_identity || (column.is_not_null && !column.has_default && !is_standard) {
            defects.push(Defect::RequiredColumn(column.name.clone()));
        }
    }
    defects
}

fn other_owner(table: &Table) -> Option<Defect> {
    let owner = table.owner.name.clone();
    let foreign = table
        .our_relations()
        .filter(|relation| relation.owner != owner);
    let relations: Vec<_> = foreign.map(|relation| relation.name.clone()).collect();
    let guard = table.guard.as_ref().filter(|guard| guard.owner != owner);
    let function = guard.map(|guard| guard.function.clone());
    (function.is_some() || !relations.is_empty()).then_some(Defect::OtherOwner {
        owner,
        relations,
        function,
    })
}

fn non_empty<T>(items: impl IntoIterator<Item = T>) -> Option<Vec<T>> {
    Some(Vec::from_iter(items)).filter(|items| !items.is_empty())
}
