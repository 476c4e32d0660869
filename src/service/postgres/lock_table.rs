//! Whether the server's lock table is large enough for the partitions of an inbox with a guard.

use super::catalog::ServerState;
use crate::service::{format, inbox::Policy};

/// Inserting a duplicate of an old message locks every partition and its indexes. PostgreSQL's lock
/// table should have room for one in this many connections to do that at the same time.
const CONNECTIONS_PER_DUPLICATE: u64 = 4;

/// A lock table that is too small. Its texts have no full stop at their end.
pub(crate) struct LockShortage {
    locks_per_duplicate: u64,
    /// The number of duplicates that fit into the lock table at the same time.
    duplicates: u64,
    needed_per_connection: u64,
}

impl LockShortage {
    pub(crate) const SUMMARY: &str = "the retention period is too long for PostgreSQL's lock table";

    /// `None` if the lock table is large enough, or if the retention is unknown.
    pub(crate) fn find(
        server: &ServerState,
        policy: &Policy,
        indexes_per_partition: u64,
    ) -> Option<Self> {
        // Each partition takes one lock for its table, and one for each index.
        let locks_per_duplicate = policy.partition_count()? * (1 + indexes_per_partition);
        let needed_per_connection = locks_per_duplicate.div_ceil(CONNECTIONS_PER_DUPLICATE);
        if server.locks_per_connection >= needed_per_connection {
            return None;
        }
        Some(Self {
            locks_per_duplicate,
            duplicates: server.locks_per_connection * server.connections / locks_per_duplicate,
            needed_per_connection,
        })
    }

    pub(crate) fn effect(&self) -> String {
        format!(
            "Inserting a duplicate of an old message locks every partition and its indexes, which \
             takes up to {} locks. A longer retention period means more partitions. The lock \
             table has room for {} at a time. When it is full, statements can fail with SQLSTATE \
             53200 (out of shared memory)",
            self.locks_per_duplicate,
            format::count(self.duplicates, "such insert")
        )
    }

    pub(crate) fn remedy(&self) -> String {
        format!(
            "Set max_locks_per_transaction to {} and restart the server",
            self.needed_per_connection.next_power_of_two()
        )
    }
}
