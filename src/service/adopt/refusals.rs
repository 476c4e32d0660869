//! The reasons for which a table is not adopted, or not yet, each with its remedy.

use super::{
    facts::{Dependent, DependentKind, Membership, Source},
    report::{
        Finding,
        Severity::{Change, Refusal},
    },
};
use crate::service::{
    format,
    inbox::Settings,
    inspect::{Defect, Key, Parent},
    postgres::{remedy_sql, sql},
};

/// The attach reads a table of UUIDv7 ids while inserts wait.
const MAX_BYTES_BY_ID: i64 = 1_000_000;

const IN_CONSUMER: &str = "Do that work in the consumer";
const LATER: &str = "Remove it, and create it again after the adoption";

pub(super) fn of_table(table: &Parent, source: &Source) -> Vec<Finding> {
    let mut found = Vec::from_iter(source.dependents.iter().map(of_dependent));
    if !source.is_standalone {
        found.push(Refusal.finding(
            "it is not a table of its own",
            "Name a table that is not a view, a partition or part of an inheritance",
        ));
    }
    if table.is_distributed() {
        found.push(Refusal.finding(
            "Citus distributes it, and allows no guard on such a table",
            "Create a new table that is partitioned by UUIDv7 ids, distribute it, and adopt that: \
             see docs/scaling.md",
        ));
    }
    found.extend(of_owner(table));
    if table.owner.is_available && !table.owner_may_create {
        let grant = remedy_sql::grant_create(&table.name.schema, &table.owner.name);
        found.push(Refusal.finding(
            "its owner may not create a table in its place",
            format!("Run `{grant}`"),
        ));
    }
    if table.forces_row_security {
        let cause = Defect::ForcedRowSecurity.to_string();
        found.push(Refusal.finding(cause, "Stop forcing it on the owner"));
    }
    if table.day_column().is_some() && source.progress.is_none() {
        found.push(Refusal.finding("it has a column inbox_day of its own", "Rename that column"));
    }
    for membership in &source.memberships {
        let name = &membership.publication;
        if !membership.is_via_root {
            let alter = sql!(
                "alter publication {name} set (publish_via_partition_root = true)",
                name
            );
            found.push(Change.finding(
                format!("the publication {name} would send each day under another name"),
                format!("Run `{alter}`. That applies to all its partitioned tables"),
            ));
        }
        found.extend(of_membership(table, membership));
    }
    found
}

pub(super) fn of_owner(table: &Parent) -> Option<Finding> {
    (!table.owner.is_available).then(|| {
        Refusal.finding(
            format!("it belongs to {}", table.owner.name),
            "Run inboxd as that role, or as a member of it",
        )
    })
}

/// A publication refers to a table and not to its name, so the new table must be added to it.
pub(super) fn of_membership(table: &Parent, membership: &Membership) -> Option<Finding> {
    let (name, owner) = (&membership.publication, &table.owner.name);
    let alter = sql!("alter publication {name} owner to {owner}", name, owner);
    (!membership.may_alter).then(|| {
        Change.finding(
            format!("the publication {name} would lose the table, because another role owns it"),
            format!("Run `{alter}`, or run inboxd as a member of both owners"),
        )
    })
}

fn of_dependent(Dependent { kind, name }: &Dependent) -> Finding {
    let set_path = format!("Run `alter function {name} set search_path from current`");
    let (cause, remedy) = match kind {
        DependentKind::IncomingForeignKey => (
            format!("the foreign key {name} references it, and the rows of an inbox expire"),
            "Give the consumer a table that nothing references",
        ),
        DependentKind::ExclusionConstraint => (
            format!("its exclusion constraint {name} cannot hold across days"),
            "Use a unique key",
        ),
        DependentKind::DeferrableKey => {
            (format!("its key {name} is deferrable"), "Make it immediate")
        }
        DependentKind::PartialConstraint => (
            format!("its constraint {name} is `not valid` or `no inherit`"),
            "Make it hold for all rows",
        ),
        DependentKind::RowTrigger => (
            format!("its row trigger {name} would fire when a duplicate's row moves to today"),
            IN_CONSUMER,
        ),
        DependentKind::UpdateTrigger => (
            format!("its trigger {name} on updates would fire for duplicates"),
            IN_CONSUMER,
        ),
        DependentKind::UnqualifiedFunction => (
            format!("the function {name} depends on the search_path, and the guard has its own"),
            &*set_path,
        ),
        DependentKind::PartialPublication => (
            format!(
                "the publication {name} has a row filter or a column list, with which a \
                 duplicate's row cannot move to today"
            ),
            "Publish whole rows, or only inserts",
        ),
        DependentKind::ForbiddenReference => (
            format!("its owner may not create the foreign key to {name} again"),
            "Grant it `references` there",
        ),
        DependentKind::Rule => (
            format!("{name} would rewrite the guard's statements"),
            IN_CONSUMER,
        ),
        DependentKind::View => (format!("the view {name} would not see the new days"), LATER),
        DependentKind::User => (
            format!("{name} uses the table, its row type or its sequence"),
            LATER,
        ),
    };
    Refusal.finding(cause, remedy)
}

/// The inbox takes the names of the old table's indexes, so the two need different schemas.
pub(super) fn of_schema(table: &Parent, source: &Source, settings: &Settings) -> Option<Finding> {
    let schema = settings.partition_schema.as_ref()?;
    (*schema == table.name.schema && source.has_plain_index).then(|| {
        let cause = format!("its indexes would exist twice in {schema}");
        Refusal.finding(cause, "Choose another --partition-schema")
    })
}

/// Without a key as its replica identity, a partition is published with all its columns.
/// PostgreSQL 18 then refuses to move a duplicate's row if one of them is generated.
pub(super) fn of_publication(table: &Parent, key: &Key, source: &Source) -> Option<Finding> {
    let has_identity =
        !key.is_nullable() && source.leaves.iter().all(|leaf| leaf.has_replica_identity);
    let has_generated = table.columns.iter().any(|column| column.is_generated);
    let publication = source.publications.first()?;
    (has_generated && !has_identity).then_some(Refusal.finding(
        format!("with a generated column, the publication {publication} needs a replica identity"),
        format!("Make {key} the primary key"),
    ))
}

/// A subscriber would stop at the new column, or at a message that returns after the retention.
pub(super) fn of_subscribers(source: &Source) -> Option<Finding> {
    (!source.publications.is_empty()).then(|| {
        Change.finding(
            format!(
                "the publication {} includes the table",
                format::list(&source.publications)
            ),
            "Give each subscriber the column `inbox_day date` before the adoption, and a cleanup \
             of its own, because the drop of a day is not replicated. Confirm both with \
             --subscribers-ready",
        )
    })
}

/// The further reason with `partition_by = "message_id"`.
pub(super) fn of_uuid_key(key: &Key, source: &Source) -> Option<Finding> {
    let cause = if key.id_column().is_none() {
        "its key has no UUID"
    } else if key.is_nullable() {
        "its key can be null"
    } else if source.unique_indexes.len() > 1 {
        "it has further unique keys"
    } else if source.is_partitioned || source.bytes > MAX_BYTES_BY_ID {
        "only a new table can be partitioned by its ids"
    } else {
        return None;
    };
    Some(Refusal.finding(cause, "Leave out partition_by"))
}
