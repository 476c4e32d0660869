//! Health checks of the inboxes. The CLI, web page, API and metrics all show the same result.

pub(crate) mod check;
mod due_steps;
mod lock_table;
mod lost_days;
mod problem;
mod remedies;
mod retention;
mod snapshot;
mod stall;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use self::{
    problem::{Problem, ProblemKind, Status},
    snapshot::{InboxView, Measure, NO_COUNTS, PartitionState, PartitionView, Snapshot},
};
