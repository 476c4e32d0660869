//! The health of the inboxes: one verdict for the CLI, the page, the API and the metrics.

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
