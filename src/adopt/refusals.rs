//! The reasons for which a table is not adopted, each with its remedy.

use super::facts::Source;
use crate::{
    format,
    inbox::Settings,
    inspect::{Defect, Key, Parent},
    postgres::remedy_sql,
};

/// The attach reads a table of UUIDv7 ids while inserts wait.
const MAX_BYTES_BY_ID: i64 = 1_000_000;

pub(super) fn of_table(table: &Parent, source: &Source) -> Vec<String> {
    let mut reasons: Vec<String> = source.dependents.iter().map(ToString::to_string).collect();
    let owner = &table.owner.name;
    if !source.is_standalone {
        reasons.push(
            "it is not a table of its own. Name a table that is not a view, a partition or \
             part of an inheritance"
                .into(),
        );
    }
    if !table.owner.is_available {
        reasons.push(format!(
            "it belongs to {owner}. Run inboxd as that role, or as a member of it"
        ));
    } else if !table.owner_may_create {
        let grant = remedy_sql::grant_create(&table.name.schema, owner);
        reasons.push(format!(
            "its owner may not create a table in its place. Run `{grant}`"
        ));
    }
    if table.forces_row_security {
        reasons.push(format!(
            "{}. Stop forcing it on the owner",
            Defect::ForcedRowSecurity
        ));
    }
    if table.day_column().is_some() && source.progress.is_none() {
        reasons.push("it has a column inbox_day of its own. Rename that column".into());
    }
    reasons
}

/// The inbox takes the names of the old table's indexes, so the two need different schemas.
pub(super) fn of_schema(table: &Parent, source: &Source, settings: &Settings) -> Option<String> {
    let schema = settings.partition_schema.as_ref()?;
    (*schema == table.name.schema && source.has_plain_index).then(|| {
        format!("its indexes would exist twice in {schema}. Choose another --partition-schema")
    })
}

/// Without a key as its replica identity, a partition is published with all its columns.
/// PostgreSQL 18 then refuses the move if one of them is generated.
pub(super) fn of_publication(table: &Parent, key: &Key, source: &Source) -> Option<String> {
    let has_identity =
        !key.is_nullable() && source.leaves.iter().all(|leaf| leaf.has_replica_identity);
    let has_generated = table.columns.iter().any(|column| column.is_generated);
    let publication = source.publications.first()?;
    (has_generated && !has_identity).then_some(format!(
        "with a generated column, the publication {publication} needs a replica identity. Make \
         {key} the primary key"
    ))
}

/// A subscriber would stop at the new column, or at a message that returns after the retention.
pub(super) fn of_subscribers(source: &Source) -> Option<String> {
    (!source.publications.is_empty()).then(|| {
        format!(
            "The publication {} includes the table. Each subscriber needs the column \
             `inbox_day date` before the adoption. It also needs a cleanup of its own, because the \
             drop of a day is not replicated. Confirm both with --subscribers-ready",
            format::list(&source.publications)
        )
    })
}

/// The further reason with `partition_by = "message_id"`.
pub(super) fn of_uuid_key(key: &Key, source: &Source) -> Option<String> {
    let reason = if key.id_column().is_none() {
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
    Some(format!("{reason}. Leave out partition_by"))
}
