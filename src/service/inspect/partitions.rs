//! Lists an inbox's partitions by matching the catalog with the rows in `inboxd.partitions`. A row
//! without a table reveals a partition that somebody has dropped.

use super::{Parent, Relation};
use crate::service::inbox::{DetachedBy, Expiry, Partition, PartitionRow, Range, Stage};

impl Partition {
    /// Lists a table's partitions by range. `detached` has the detached partitions of all inboxes.
    pub(super) fn list(
        table: &Parent,
        detached: &[Relation],
        mut unmatched: Vec<PartitionRow>,
    ) -> Vec<Self> {
        let mut partitions = Vec::new();
        let is_seen = |day: &Relation| unmatched.iter().any(|seen| seen.is_table(day));
        let is_restored = !table.partitions.iter().any(is_seen);
        for relation in &table.partitions {
            let Some(range) = relation.range() else {
                continue;
            };
            // Recognize a known partition by its oid (after a rename) or by inboxd's comment (after
            // a restore). An empty table that somebody created in its place has neither.
            let is_same = |seen: &mut PartitionRow| {
                seen.is_table(relation)
                    || (seen.name == relation.name || seen.range == range)
                        && (relation.is_marked() || is_restored)
            };
            let seen = unmatched.extract_if(.., is_same).last();
            partitions.push(Self::in_table(relation, range, seen.as_ref()));
        }
        for seen in unmatched {
            let is_same = |relation: &&Relation| {
                relation.owner == table.owner.name
                    && (relation.name == seen.name
                        || relation.oid == seen.table_oid && !is_restored && !seen.is_removing)
            };
            partitions.extend(Self::outside_table(detached.iter().find(is_same), seen));
        }
        partitions.sort_by_key(|partition| partition.range);
        partitions
    }

    fn in_table(relation: &Relation, range: Range, seen: Option<&PartitionRow>) -> Self {
        let stage = if relation.is_detach_pending {
            Stage::Detaching(seen.map_or(DetachedBy::Person, PartitionRow::detached_by))
        } else {
            Stage::Attached
        };
        Self::found(relation, range, stage, seen.and_then(|seen| seen.expiry))
    }

    /// Describes a recorded partition that is no longer attached. `None` if a run has removed it.
    fn outside_table(relation: Option<&Relation>, seen: PartitionRow) -> Option<Self> {
        let stage = Stage::Detached(seen.detached_by());
        relation
            .map(|relation| Self::found(relation, seen.range, stage, seen.expiry))
            .or_else(|| (!seen.is_removing).then(|| Self::gone(seen.name, seen.range)))
    }

    fn found(relation: &Relation, range: Range, stage: Stage, expiry: Option<Expiry>) -> Self {
        Self {
            stage,
            marker: relation.marker(),
            expiry,
            comment: relation.comment.clone(),
            oid: relation.oid,
            columns: Vec::from_iter(relation.columns.iter().map(|(name, _)| name.clone())),
            ..Self::new(relation.name.clone(), range)
        }
    }
}

impl PartitionRow {
    fn is_table(&self, day: &Relation) -> bool {
        self.table_oid == day.oid && Some(self.range) == day.range()
    }

    fn detached_by(&self) -> DetachedBy {
        if self.is_removing {
            DetachedBy::Run
        } else {
            DetachedBy::Person
        }
    }
}
