//! Finds partitions whose row-level security or replica identity differs from the parent's.
//! PostgreSQL passes neither on to partitions, so a maintenance run has to set them.

use super::{Parent, ReplicaIdentity};
use crate::service::inbox::QualifiedName;

const POSTGRESQL_18: u32 = 180_000;

/// The changes that one table needs. A property that is already correct is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Adjustment {
    pub(crate) table: QualifiedName,
    pub(crate) row_security: Option<bool>,
    pub(crate) replica_identity: Option<ReplicaIdentity>,
}

impl Parent {
    /// The changes that make the partitions match the parent. A change to the parent comes first.
    ///
    /// Partitions get row-level security without policies, so only the owner reads them directly.
    pub(crate) fn adjustments(&self) -> Vec<Adjustment> {
        let own = Adjustment {
            table: self.name.clone(),
            row_security: None,
            replica_identity: Some(self.needed_identity())
                .filter(|needed| *needed != self.replica_identity),
        };
        let of_descendants = self.descendants.iter().map(|found| {
            let row_security = self.has_row_security || found.has_policies;
            let identity = match self.identity_of_day(found.has_identity_index) {
                ReplicaIdentity::Default if found.replica_identity == ReplicaIdentity::Index => {
                    ReplicaIdentity::Index
                }
                identity => identity,
            };
            Adjustment {
                table: found.name.clone(),
                row_security: (row_security != found.has_row_security).then_some(row_security),
                replica_identity: (found.has_messages && identity != found.replica_identity)
                    .then_some(identity),
            }
        });
        let all = [own].into_iter().chain(of_descendants);
        all.filter(|one| one.row_security.is_some() || one.replica_identity.is_some())
            .collect()
    }

    /// The replica identity that a partition needs, given whether it has an index to identify rows.
    pub(crate) fn identity_of_day(&self, has_index: bool) -> ReplicaIdentity {
        match self.needed_identity() {
            ReplicaIdentity::Nothing => ReplicaIdentity::Nothing,
            ReplicaIdentity::Default if has_index => ReplicaIdentity::Default,
            _ if has_index && self.has_unpublished_column() => ReplicaIdentity::Default,
            _ => ReplicaIdentity::Full,
        }
    }

    /// Whether `replica identity full` would make updates fail once the table is published.
    pub(super) fn has_unpublished_column(&self) -> bool {
        self.server_version >= POSTGRESQL_18 && self.columns.iter().any(|one| one.is_generated)
    }

    /// The replica identity that the parent needs. With `publish_via_partition_root`, a subscriber
    /// uses it to find the rows that the guard moves, and the parent usually has no primary key.
    pub(crate) fn needed_identity(&self) -> ReplicaIdentity {
        let lacks_identity = match self.replica_identity {
            ReplicaIdentity::Default => !self.unique_indexes.iter().any(|index| index.is_primary),
            ReplicaIdentity::Nothing => self.is_guarded(),
            ReplicaIdentity::Full | ReplicaIdentity::Index => false,
        };
        let mut publications = self.publications.iter();
        // If a publication has a column list, `replica identity full` would make every update fail.
        if lacks_identity
            && publications.clone().any(|one| one.is_via_root)
            && !publications.any(|one| one.has_column_list(self))
        {
            return ReplicaIdentity::Full;
        }
        self.replica_identity
    }
}
