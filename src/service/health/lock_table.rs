//! Warns if an inbox has too many partitions for the server's `max_locks_per_transaction`.

use super::{Problem, ProblemKind};
use crate::service::{inspect::Inbox, postgres::catalog::ServerState};

/// Inserting a duplicate of an old message locks every partition and its indexes. PostgreSQL's lock
/// table should have room for one in this many connections to do that at the same time.
const CONNECTIONS_PER_DUPLICATE: u64 = 4;

pub(super) fn problem(inbox: &Inbox, server: &ServerState) -> Option<Problem> {
    // Only the guard searches all partitions.
    if !inbox.parent.is_guarded() {
        return None;
    }

    let days = inbox.policy().partition_count()?;
    let indexes = inbox.parent.attached().map(|day| day.index_count).max()?;
    let locks = days * (1 + indexes);
    let needed = locks.div_ceil(CONNECTIONS_PER_DUPLICATE);
    if server.locks_per_connection >= needed {
        return None;
    }

    let at_once = server.locks_per_connection * server.connections / locks;
    let summary = "the retention is too long for the lock table";
    let problem = Problem::warning(ProblemKind::LockTable, summary)
        .detail(format!(
            "A duplicate of an old day takes up to {locks} locks. With more than {at_once} of \
             them at once, statements can fail with 53200."
        ))
        .remedy(format!(
            "Set max_locks_per_transaction to {} and restart the server.",
            needed.next_power_of_two()
        ));
    Some(problem)
}
