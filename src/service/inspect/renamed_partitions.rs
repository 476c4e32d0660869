//! Recognises a partition that somebody has renamed or moved to another schema. That person may
//! want its rows, so a run keeps it when it expires.

use std::collections::BTreeSet;

use crate::service::inbox::{Bound, ObjectNames, Parent, QualifiedName, Range, Relation};

/// inboxd sets this on the partitions that it creates, which tells them from the user's own.
const OUR_STORAGE_PARAMETER: &str = "autovacuum_vacuum_insert_threshold=-1";

/// The names that the inbox gives to new partitions. `None` if it has lost its functions and its
/// policy.
pub(super) fn present_names(table: &Parent) -> Option<ObjectNames> {
    if let Some(objects) = &table.objects {
        return Some(objects.names.clone());
    }
    let mut prefix = table.name.clone();
    prefix.schema = table.stored_policy()?.policy.partition_schema.0;
    Some(ObjectNames { prefix })
}

/// The names of the attached partitions that [`is_renamed`] finds.
pub(crate) fn renamed_partitions(table: &Parent) -> BTreeSet<&QualifiedName> {
    let names = present_names(table);
    let has_other_name = |partition: &&Relation| {
        let range = partition.range();
        range.is_some_and(|range| is_renamed(partition, range, names.as_ref()))
    };
    table
        .attached()
        .filter(has_other_name)
        .map(|it| &it.name)
        .collect()
}

/// Whether a partition no longer has the name that inboxd has given it. A rename of the whole
/// schema, which takes the inbox's functions along, does not count.
pub(super) fn is_renamed(partition: &Relation, range: Range, names: Option<&ObjectNames>) -> bool {
    let name = &partition.name;
    let is_in_our_schema = names.is_some_and(|names| names.prefix.schema == name.schema);
    let marker = partition.marker().unwrap_or_default();
    if marker.version.is_some() {
        return marker.name.is_some_and(|given| {
            given.name != name.name || (given.schema != name.schema && !is_in_our_schema)
        });
    }

    // The first format has no name, and neither has a comment that was restored by hand.
    if range.from == Bound::Min {
        return names.is_none_or(|names| *name != names.adopted());
    }
    let mut parameters = partition.storage_parameters.iter();
    let is_created_by_us = parameters.any(|it| it == OUR_STORAGE_PARAMETER);
    let has_given_name = range.day().is_some_and(|day| {
        // The inbox's prefix may have changed since, but an index keeps its table's first name.
        let mut indexes = partition.unique_indexes.iter();
        let has_first_name = name.name.ends_with(&day.underscored())
            && indexes.any(|index| index.name.name.starts_with(&name.name));
        has_first_name || names.is_some_and(|names| *name == names.partition(day))
    });
    is_created_by_us && !(has_given_name && is_in_our_schema)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{fixtures::*, inbox::PartitionMarker};

    fn is_20_renamed(facts: &Facts, range: Range) -> bool {
        let names = present_names(&facts.table);
        let mut partitions = facts.table.attached();
        let partition = partitions.find(|it| it.oid == partition(20).oid).unwrap();
        is_renamed(partition, range, names.as_ref())
    }

    #[test]
    fn only_the_partitions_own_name_and_schema_count_in_either_format() {
        for marker in [
            PartitionMarker::named(&partition_name(20)),
            PartitionMarker::default(),
        ] {
            let created = Facts::guarded().with(|facts| {
                let partition = facts.partition(20);
                partition.comment = Some(marker.to_comment());
                partition.storage_parameters = vec![OUR_STORAGE_PARAMETER.into()];
                partition.unique_indexes[0].name = partition.name.with_suffix("pkey");
            });
            cases! {
                given facts = created.clone();
                check is_20_renamed(&facts, day(20).into());

                unchanged() => false;
                facts.partition(20).name = name("days.evidence") => true;
                facts.partition(20).name = name("days.evidence_2026_12_20") => true;
                facts.partition(20).name = name("days.inbox") => true;
                facts.partition(20).name.schema = "archive".into() => true;
                facts.objects().names.prefix = name("days.orders") => false;
                {
                    facts.objects().names.prefix = name("other.inbox");
                    facts.partition(20).name.schema = "other".into();
                } => false;
            }
        }
    }

    #[test]
    fn the_users_own_partition_may_have_any_name_but_the_adopted_table_may_not() {
        let all_past = Range {
            from: Bound::Min,
            ..day(20).into()
        };
        let users = Some(PartitionMarker::of_users_partition().to_comment());
        cases! {
            given facts = Facts::by_message_id();
            check [day(20).into(), all_past].map(|range| is_20_renamed(&facts, range));

            facts.partition(20).name = name("old") => [false, true];
            facts.partition(20).name = ours("adopted") => [false, false];
            { facts.partition(20).comment = users; facts.partition(20).name = name("old") }
                => [false, false];
        }
    }
}
