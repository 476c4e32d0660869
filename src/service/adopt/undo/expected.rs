//! What the table should be after an undo: the definition of the inbox, and the parts that the
//! adoption has recorded. It is decided here without a look at the statements that build the table,
//! so that a part which they forget becomes a difference.

use super::{
    description::{Description, Kind, Part},
    original::Original,
};
use crate::service::{
    error::Result,
    inbox::{Index, Parent, QualifiedName, Relation},
    postgres::Session,
};

/// The storage parameters that inboxd sets on the partitions that it creates.
const OWN_PARAMETERS: [&str; 2] = ["autovacuum_vacuum_insert_threshold", "vacuum_truncate"];

/// The definition of the replica identity that sends whole rows.
const FULL: Option<&str> = Some("full");

/// The longest name that PostgreSQL stores.
const MAX_NAME_BYTES: usize = 63;

/// What one partition must become.
pub(super) struct Expected {
    /// The ordinary table.
    pub(super) table: Description,
    /// The partition as it is.
    pub(super) partition: Description,
    /// See [`Original::implied_keys`].
    pub(super) implied_keys: Vec<String>,
    /// Whether the adoption has recorded an ordinary table.
    is_recorded: bool,
    /// Whether the inbox cannot show if a migration has chosen its replica identity. A run sets
    /// `full` for a publication, and an adoption sets `default` in place of an index.
    is_identity_uncertain: bool,
}

/// Who is responsible if an inbox has the replica identity `full`.
#[derive(Clone, Copy, PartialEq)]
enum FullSetBy {
    /// A run has set it for a publication, so the table gets its recorded identity back.
    Run,
    /// It was the user's choice, so the table keeps it.
    User,
}

impl Expected {
    /// Reads the inbox, the partition and the record of the adoption, and derives the ordinary
    /// table from them. Without a record, the table gets the keys of the partition.
    pub(super) async fn read(
        session: &mut Session,
        parent: &Parent,
        partition: &Relation,
    ) -> Result<Self> {
        let inbox = Description::read(session, parent.oid).await?;
        let current = Description::read(session, partition.oid).await?;
        let original = Original::read(session, parent, &inbox).await?;

        let is_recorded = original.is_some();
        let (recorded, implied_keys) = match original {
            Some(original) => (original.parts, original.implied_keys),
            None => (
                keys_of_partition(&current, partition, &parent.name),
                Vec::new(),
            ),
        };
        // A run sets the identity `full` if the inbox is published under its own name.
        let is_published_via_root = parent
            .publications
            .iter()
            .any(|publication| publication.is_via_root);
        let full_set_by = if is_recorded && is_published_via_root {
            FullSetBy::Run
        } else {
            FullSetBy::User
        };
        let mut table = merge_descriptions(&inbox, &recorded, full_set_by);

        let parameters = if partition.is_adopted() {
            // The partition is the old table itself, so it has its parameters and any later change.
            current
                .sole_definition(Kind::StorageParameters)
                .map(String::from)
        } else {
            merge_storage_parameters(&recorded, &current)
        };
        table.replace_sole_definition(Kind::StorageParameters, parameters);

        let is_full = |table: &Description| table.sole_definition(Kind::ReplicaIdentity) == FULL;
        let uses_index = table.of_kind(Kind::IdentityIndex).next().is_some();
        Ok(Self {
            is_identity_uncertain: uses_index || (is_full(&inbox) && !is_full(&recorded)),
            table,
            partition: current,
            implied_keys,
            is_recorded,
        })
    }

    /// The decisions that had no evidence, for the operator to check.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if !self.is_recorded {
            let keys = self.table.of_kind(Kind::Key);
            let names: Vec<&str> = keys.map(|key| key.name.as_str()).collect();
            notes.push(format!(
                "inboxd has no record of an ordinary table that preceded this inbox, so there are \
                 no original keys to restore. The table gets the keys that its partitions have: \
                 {}.",
                names.join(", ")
            ));
        }
        if self.is_identity_uncertain {
            let identity = self.replica_identity();
            notes.push(format!(
                "The table gets the replica identity `{identity}`. inboxd cannot tell whether one \
                 of your migrations has set a different one, so check that `{identity}` is \
                 correct."
            ));
        }
        notes
    }

    /// The table's replica identity, as it is written after `alter table … replica identity`.
    fn replica_identity(&self) -> String {
        if let Some(index) = self.table.of_kind(Kind::IdentityIndex).next() {
            return format!("using index {}", index.name);
        }
        let identity = self.table.sole_definition(Kind::ReplicaIdentity);
        identity.unwrap_or("default").into()
    }
}

/// Adds the recorded parts to those of the inbox. If both have a part, the inbox has the newer one.
fn merge_descriptions(
    inbox: &Description,
    recorded: &Description,
    full_set_by: FullSetBy,
) -> Description {
    let mut table = recorded.clone();
    for part in inbox.parts() {
        table.set(part.clone());
    }

    match inbox.sole_definition(Kind::ReplicaIdentity) {
        // A run has set `full` for a publication, so the recorded identity comes back.
        FULL if full_set_by == FullSetBy::Run => {
            table.remove_where(|part| part.kind == Kind::ReplicaIdentity);
            for part in recorded.of_kind(Kind::ReplicaIdentity) {
                table.set(part.clone());
            }
        }
        // The user has chosen `full` or `nothing`, which replaces a recorded identity index.
        Some(_) => table.remove_where(|part| part.kind == Kind::IdentityIndex),
        // The inbox has `default`, which replaces a recorded `full` or `nothing`. A recorded index
        // stays, because an inbox cannot use one, and shows `default` in its place.
        None => table.remove_where(|part| part.kind == Kind::ReplicaIdentity),
    }
    table
}

/// Finds one of [`Relation::former_keys`] in the description of its partition. If a later index
/// of the inbox has taken it over, it is described under that name.
pub(super) fn former_key<'a>(partition: &'a Description, index: &Index) -> Option<&'a Part> {
    let mut parts = partition.of_kind(Kind::Index);
    parts.find(|part| part.name == index.origin.name.0)
}

/// The keys for an inbox without a record: `inbox_2027_03_01_pkey` becomes `inbox_pkey`.
fn keys_of_partition(
    current: &Description,
    partition: &Relation,
    inbox_name: &QualifiedName,
) -> Description {
    let mut keys = Description::default();
    for (number, index) in (1..).zip(&partition.former_keys) {
        if let Some(plain) = former_key(current, index) {
            keys.set(Part {
                kind: Kind::Key,
                name: inbox_name.with_suffix(&format!("serial_key{number}")).name,
                definition: format!("unique index {}", plain.definition),
            });
        }
    }
    for mut key in current.of_kind(Kind::Key).cloned() {
        if let Some(suffix) = key.name.strip_prefix(&partition.name.name) {
            let room = MAX_NAME_BYTES - suffix.len();
            let prefix = &inbox_name.name[..inbox_name.name.floor_char_boundary(room)];
            key.name = format!("{prefix}{suffix}");
        }
        keys.set(key);
    }
    keys
}

/// Returns the table's list of storage parameters, or `None` if it gets none.
///
/// An inbox has no storage parameters, so an operator changes them on its partitions. The table
/// gets the recorded ones in their order, with the values of the partition, and then the
/// partition's further ones.
fn merge_storage_parameters(recorded: &Description, partition: &Description) -> Option<String> {
    let mut parameters = recorded.storage_parameters();
    for (name, value) in partition.storage_parameters() {
        if OWN_PARAMETERS.contains(&name) {
            continue;
        }
        match parameters.iter_mut().find(|(known, _)| *known == name) {
            Some((_, old_value)) => *old_value = value,
            None => parameters.push((name, value)),
        }
    }
    // The description lists the parameters of the TOAST table last.
    parameters.sort_by_key(|(name, _)| name.starts_with("toast."));

    let settings: Vec<String> = parameters
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    if settings.is_empty() {
        return None;
    }
    Some(settings.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table that has only a replica identity: `default`, `index`, `full` or `nothing`.
    fn identity(name: &str) -> Description {
        match name {
            "default" => Description::default(),
            "index" => Description::of(&[(Kind::IdentityIndex, "once", "replica identity")]),
            other => Description::of(&[(Kind::ReplicaIdentity, "", other)]),
        }
    }

    #[test]
    fn the_replica_identity_is_the_recorded_one_unless_a_migration_has_changed_it() {
        for (recorded, inbox, full_set_by, expected) in [
            ("index", "default", FullSetBy::User, "index"),
            ("index", "full", FullSetBy::Run, "index"),
            ("index", "full", FullSetBy::User, "full"),
            ("default", "full", FullSetBy::Run, "default"),
            ("default", "nothing", FullSetBy::User, "nothing"),
            ("nothing", "full", FullSetBy::Run, "nothing"),
            ("full", "full", FullSetBy::Run, "full"),
            ("full", "default", FullSetBy::User, "default"),
        ] {
            let table = merge_descriptions(&identity(inbox), &identity(recorded), full_set_by);
            assert_eq!(table, identity(expected), "{recorded}, then {inbox}");
        }
    }

    #[test]
    fn the_table_gets_the_storage_parameters_of_the_operator_and_not_ours() {
        let recorded = "vacuum_truncate=true, fillfactor=80, toast.vacuum_truncate=false";
        let partition = "vacuum_truncate=false, autovacuum_vacuum_insert_threshold=-1, \
                   parallel_workers=2, fillfactor=70";
        let describe = |list| Description::of(&[(Kind::StorageParameters, "", list)]);

        assert_eq!(
            merge_storage_parameters(&describe(recorded), &describe(partition)).unwrap(),
            "vacuum_truncate=true, fillfactor=70, parallel_workers=2, toast.vacuum_truncate=false"
        );
    }
}
