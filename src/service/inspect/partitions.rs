//! Lists an inbox's partitions by matching the catalog with the rows in `inboxd.partitions`. A row
//! without a table reveals a partition that somebody has dropped.

use super::renamed_partitions::{is_renamed, present_names};
use crate::service::inbox::{
    DetachedBy, HoldTrigger, ObjectNames, Parent, Partition, PartitionRow, Range, Relation,
    SavedRows, SavedRowsState, Stage, Trigger,
};

/// Lists a table's partitions by range. `detached` has the detached partitions of all inboxes, and
/// `rows` has this inbox's partitions as the last run recorded them.
pub(super) fn list(
    table: &Parent,
    detached: &[Relation],
    mut rows: Vec<PartitionRow>,
) -> Vec<Partition> {
    // A restore gives each table a new oid, so that no partition matches its row any more.
    let is_restored = !table
        .partition_relations
        .iter()
        .any(|relation| rows.iter().any(|row| has_same_oid_and_range(row, relation)));

    let names = present_names(table);
    let names = names.as_ref();
    let mut partitions = Vec::new();
    for relation in &table.partition_relations {
        // A default partition has no range. It is reported as a defect instead.
        let Some(range) = relation.range() else {
            continue;
        };
        // All matching rows are taken out, so that none of them is reported as gone below.
        let row = rows
            .extract_if(.., |row| is_row_of_partition(row, relation, is_restored))
            .last();
        partitions.push(partition_in_parent(relation, range, row.as_ref(), names));
    }

    // The remaining rows belong to partitions that were detached or dropped.
    for row in rows {
        let relation = detached.iter().find(|relation| {
            relation.owner == table.owner.name && is_row_of_detached(&row, relation, is_restored)
        });
        partitions.extend(partition_outside_parent(relation, row, names));
    }

    if let Some(objects) = &table.objects {
        add_saved_rows(&mut partitions, table, &objects.names);
    }

    partitions.sort_by_key(|partition| partition.range);
    partitions
}

/// Gives each partition its saved rows. Those that are not released also reveal a partition that
/// has vanished together with its record.
fn add_saved_rows(partitions: &mut Vec<Partition>, table: &Parent, names: &ObjectNames) {
    let tables: Vec<SavedRows> = SavedRows::of_inbox(table).collect();
    for saved in &tables {
        if !saved.is_released() && !partitions.iter().any(|it| saved.belongs_to(it.range)) {
            partitions.push(Partition::gone(
                names.partition(saved.day),
                saved.day.into(),
            ));
        }
    }

    for partition in partitions {
        let saved = tables.iter().find(|it| it.belongs_to(partition.range));
        partition.saved_rows = saved.cloned();
        // A dropped table takes the trigger along, and a renamed one does not.
        let is_dropped =
            partition.misses_saved_rows() && partition.hold_trigger == HoldTrigger::Absent;
        partition.has_lost_saved_rows =
            is_dropped || saved.is_some_and(|it| it.state == SavedRowsState::Damaged);
    }
}

/// Whether an attached partition has a recorded name with another oid, and none has its recorded
/// oid. Unlike `is_restored` in [`list`], this is false for a table that has lost its partitions.
pub(super) fn have_new_oids(table: &Parent, rows: &[PartitionRow]) -> bool {
    let has_new_oid = |relation: &Relation| {
        // inboxd's replacement for a lost partition has a new oid too, but is marked as damaged.
        let is_damaged = relation.marker().is_some_and(|marker| marker.is_damaged);
        let row = rows.iter().find(|row| row.name == relation.name);
        row.is_some_and(|row| row.table_oid != relation.oid) && !is_damaged
    };
    let has_recorded_oid = |relation| rows.iter().any(|row| has_same_oid_and_range(row, relation));
    table.attached().any(has_new_oid) && !table.attached().any(has_recorded_oid)
}

/// Whether the row records this partition. The oid identifies it after a rename, and inboxd's
/// comment after a restore. A table that somebody has created in its place has neither.
fn is_row_of_partition(row: &PartitionRow, relation: &Relation, is_restored: bool) -> bool {
    let has_same_place = row.name == relation.name || Some(row.range) == relation.range();
    has_same_oid_and_range(row, relation)
        || (has_same_place && (relation.is_marked() || is_restored))
}

/// Recognizes a detached partition by its name, or by its oid if it was renamed. A partition that
/// was renamed during its removal is given up, so that a run does not drop it.
fn is_row_of_detached(row: &PartitionRow, relation: &Relation, is_restored: bool) -> bool {
    // After a restore, the recorded oid may belong to any other table.
    let is_same_table = row.table_oid == relation.oid && !is_restored;
    row.name == relation.name || (is_same_table && !row.is_removing)
}

/// The oid alone does not identify a partition, because a restore can give it to another one.
fn has_same_oid_and_range(row: &PartitionRow, relation: &Relation) -> bool {
    row.table_oid == relation.oid && Some(row.range) == relation.range()
}

/// Builds a partition that is attached to the inbox, or whose detach is pending.
fn partition_in_parent(
    relation: &Relation,
    range: Range,
    row: Option<&PartitionRow>,
    names: Option<&ObjectNames>,
) -> Partition {
    // Without a row, no run has recorded a removal, so a person must have begun the detach.
    let stage = if relation.is_detach_pending {
        Stage::Detaching(row.map_or(DetachedBy::Person, PartitionRow::detached_by))
    } else {
        Stage::Attached
    };
    partition_from_relation(relation, range, stage, row, names)
}

/// Builds the partition for a row whose table is detached, or is gone if `detached` is `None`.
/// Returns `None` if a run has completed the partition's removal.
fn partition_outside_parent(
    detached: Option<&Relation>,
    row: PartitionRow,
    names: Option<&ObjectNames>,
) -> Option<Partition> {
    match detached {
        Some(relation) => {
            let stage = Stage::Detached(row.detached_by());
            let partition = partition_from_relation(relation, row.range, stage, Some(&row), names);
            Some(partition)
        }
        None if row.is_removing => None,
        None => Some(Partition::gone(row.name, row.range)),
    }
}

/// Combines a table's catalog facts with the expiry that the last run recorded in `row`.
fn partition_from_relation(
    relation: &Relation,
    range: Range,
    stage: Stage,
    row: Option<&PartitionRow>,
    names: Option<&ObjectNames>,
) -> Partition {
    let hold_trigger = match relation.triggers.iter().find(|it| it.is_of_hold()) {
        None => HoldTrigger::Absent,
        Some(trigger) if names.map(Trigger::of_hold).as_ref() == Some(trigger) => {
            HoldTrigger::Intact
        }
        Some(_) => HoldTrigger::Altered,
    };
    Partition {
        stage,
        hold_trigger,
        marker: relation.marker(),
        is_renamed: is_renamed(relation, range, names),
        expiry: row.and_then(|row| row.expiry),
        comment: relation.comment.clone(),
        oid: relation.oid,
        columns: relation
            .columns
            .iter()
            .map(|(name, _)| name.clone())
            .collect(),
        ..Partition::new(relation.name.clone(), range)
    }
}

#[cfg(test)]
mod tests {
    use super::{DetachedBy::*, Stage::*, *};
    use crate::service::{fixtures::*, inbox::Expiry};

    /// The partitions that are listed for day 20.
    fn listed(facts: &Facts) -> Vec<Partition> {
        let mut partitions = list(&facts.table, &facts.detached, facts.rows.clone());
        assert!(partitions.is_sorted_by_key(|partition| partition.range));
        partitions.retain(|partition| partition.range == day(20).into());
        partitions
    }

    fn stages(facts: &Facts) -> Vec<Stage> {
        listed(facts)
            .iter()
            .map(|partition| partition.stage)
            .collect()
    }

    #[test]
    fn a_partition_is_recognized_after_a_rename_or_a_restore_but_not_after_a_replacement() {
        cases! {
            given facts = Facts::guarded();
            check stages(&facts);

            unchanged() => [Attached];
            facts.rows.clear() => [Attached];
            facts.partition(20).comment = None => [Attached];
            facts.partition(20).name = name("renamed") => [Attached];
            facts.partition(20).oid = 999 => [Attached];
            { facts.restore(); facts.partition(20).name = name("renamed") } => [Attached];
            { facts.restore(); facts.partition(20).comment = None } => [Attached];
            { facts.partition(20).oid = 999; facts.partition(20).comment = None }
                => [Attached, Gone];
            facts.drop_partition(20) => [Gone];
            { facts.drop_partition(20); facts.restore(); facts.partition(19).oid = 120 } => [Gone];
        }
    }

    #[test]
    fn only_a_restore_gives_all_partitions_new_oids() {
        cases! {
            given facts = Facts::guarded();
            check have_new_oids(&facts.table, &facts.rows);

            facts.restore() => true;
            { facts.restore(); facts.partition(19).oid = facts.row(20).table_oid } => true;
            facts.partition(20).oid = 999 => false;
            facts.table.partition_relations.clear() => false;
        }
    }

    #[test]
    fn only_a_recorded_removal_counts_as_the_work_of_a_run() {
        cases! {
            given facts = Facts::guarded();
            check stages(&facts);

            facts.partition(20).is_detach_pending = true => [Detaching(Person)];
            { facts.partition(20).is_detach_pending = true; facts.rows.clear() }
                => [Detaching(Person)];
            facts.detach(20) => [Detached(Person)];
            { facts.detach(20); facts.partition(20).name = name("renamed") } => [Detached(Person)];
            { facts.detach(20); facts.restore() } => [Detached(Person)];
            { facts.detach(20); facts.partition(20).owner = id("intruder") } => [Gone];
            {
                facts.detach(20);
                facts.restore();
                facts.partition(20).oid = 120;
                facts.partition(20).name = name("another");
            } => [Gone];
        }
        cases! {
            given facts = Facts::guarded().with(|facts| facts.row(20).is_removing = true);
            check stages(&facts);

            unchanged() => [Attached];
            facts.partition(20).is_detach_pending = true => [Detaching(Run)];
            facts.detach(20) => [Detached(Run)];
            { facts.detach(20); facts.partition(20).name = name("renamed") } => [];
            facts.drop_partition(20) => [];
        }
    }

    #[test]
    fn a_dropped_partition_has_no_marker() {
        let facts = Facts::guarded().with(|facts| facts.drop_partition(20));
        assert_eq!(listed(&facts)[0].marker, None);
    }

    #[test]
    fn a_partition_combines_its_table_with_its_row() {
        let expiry = Some(Expiry::new(HOUR, at(22, 11)));
        let mut facts = Facts::guarded();
        facts.row(20).expiry = expiry;
        facts.hold(20);
        facts.detach(20);
        facts.partition(20).columns = vec![(id("message_id"), "uuid".into())];

        let partition = listed(&facts).remove(0);
        assert_eq!(partition.expiry, expiry);
        assert_eq!(partition.oid, 120);
        assert_eq!(partition.comment, facts.partition(20).comment);
        assert_eq!(partition.columns, [id("message_id")]);
        assert!(partition.is_held());
    }
}
