//! Warns if an inbox has too many partitions for the server's `max_locks_per_transaction`.

use super::{Problem, ProblemKind};
use crate::service::{
    inbox::Inbox,
    postgres::{catalog::ServerState, lock_table::LockShortage},
};

pub(super) fn problem(inbox: &Inbox, server: &ServerState) -> Option<Problem> {
    // Only the guard searches all partitions.
    if !inbox.parent.is_guarded() {
        return None;
    }

    let indexes = inbox.parent.attached().map(|day| day.index_count).max()?;
    let shortage = LockShortage::find(server, inbox.policy(), indexes)?;
    let problem = Problem::warning(ProblemKind::LockTable, LockShortage::SUMMARY)
        .detail(format!("{}.", shortage.effect()))
        .remedy(format!("{}.", shortage.remedy()));
    Some(problem)
}
