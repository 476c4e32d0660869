//! Warns if an inbox has too many partitions for the server's `max_locks_per_transaction`.

use super::{Problem, ProblemKind};
use crate::service::{
    inbox::Inbox,
    postgres::{catalog::ServerState, lock_table::LockShortage},
};

/// Warns if a search of all partitions needs too much of the server's lock table.
pub(super) fn shortage_problem(inbox: &Inbox, server: &ServerState) -> Option<Problem> {
    // Only the guard searches all partitions.
    if !inbox.parent.is_guarded() {
        return None;
    }

    let max_indexes_per_partition = inbox
        .parent
        .attached()
        .map(|partition| partition.index_count)
        .max()?;
    let shortage = LockShortage::find(server, inbox.policy(), max_indexes_per_partition)?;
    let problem = Problem::warning(ProblemKind::LockTable, LockShortage::SUMMARY)
        .detail(format!("{}.", shortage.effect()))
        .remedy(format!("{}.", shortage.remedy()));
    Some(problem)
}
