//! The state that earlier runs saved about the inboxes, in the schema `inboxd`.

use std::collections::HashMap;

use uuid::Uuid;

use crate::service::inbox::{Doubled, PartitionRow, QualifiedName, StoredPolicy};

#[derive(Debug, Clone, Default)]
pub(crate) struct Remembered {
    /// A copy of each policy, as the last run saw it.
    pub(crate) inboxes: Vec<StoredPolicy>,
    pub(crate) partitions: HashMap<Uuid, Vec<PartitionRow>>,
    pub(crate) doubled: HashMap<Uuid, Doubled>,
}

impl Remembered {
    pub(super) fn copy_of_policy(&self, table: &QualifiedName) -> Option<&StoredPolicy> {
        self.inboxes.iter().find(|copy| copy.table == *table)
    }
}
