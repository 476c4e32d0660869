//! Health checks of the inboxes. The CLI, web UI, API and metrics all show the same result.

mod blockage_rule;
mod blockages;
pub(crate) mod check;
mod commits;
pub(crate) mod connections;
mod doubled;
mod due_steps;
mod inbox_view;
mod lock_table;
mod lost_partitions;
mod overdue;
mod partition_view;
mod problem;
mod remedies;
mod retention;
mod sequences;
#[cfg(test)]
mod simulation;
mod snapshot;
mod status;
mod test_inserts;
mod test_schedule;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    inbox_view::{InboxView, Measure, NO_COUNTS},
    partition_view::{PartitionState, PartitionView},
    problem::{Problem, ProblemKind, Status},
    remedies::{advice_on_sequence, problem_with_former_policy},
    snapshot::Snapshot,
};
