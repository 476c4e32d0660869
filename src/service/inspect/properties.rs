//! Finds partitions whose row-level security or replica identity differs from the parent's.
//! PostgreSQL passes neither on to partitions, so a maintenance run has to set them.

use crate::service::inbox::{Descendant, Parent, QualifiedName, ReplicaIdentity};

/// The changes that one table needs. A property that is already correct is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Adjustment {
    pub(crate) table: QualifiedName,
    pub(crate) row_security: Option<bool>,
    pub(crate) replica_identity: Option<ReplicaIdentity>,
}

/// The changes that make the partitions match the parent. A change to the parent comes first.
pub(crate) fn adjustments(table: &Parent) -> Vec<Adjustment> {
    let mut adjustments = Vec::new();

    let identity = table.needed_identity();
    if identity != table.replica_identity {
        adjustments.push(Adjustment {
            table: table.name.clone(),
            row_security: None,
            replica_identity: Some(identity),
        });
    }

    for descendant in &table.descendants {
        let row_security = row_security_to_set(table, descendant);
        let replica_identity = identity_to_set(table, descendant);
        if row_security.is_some() || replica_identity.is_some() {
            adjustments.push(Adjustment {
                table: descendant.name.clone(),
                row_security,
                replica_identity,
            });
        }
    }
    adjustments
}

/// Partitions get row-level security without policies, so only the owner reads them directly.
fn row_security_to_set(table: &Parent, descendant: &Descendant) -> Option<bool> {
    let needed = table.has_row_security || descendant.has_policies;
    (needed != descendant.has_row_security).then_some(needed)
}

fn identity_to_set(table: &Parent, descendant: &Descendant) -> Option<ReplicaIdentity> {
    if !descendant.has_messages {
        return None;
    }
    let needed = table.identity_of_day(descendant.has_identity_index);
    match (needed, descendant.replica_identity) {
        // An index that somebody has chosen identifies a row as well as the primary key does.
        (ReplicaIdentity::Default, ReplicaIdentity::Index) => None,
        (needed, present) if needed == present => None,
        (needed, _) => Some(needed),
    }
}
