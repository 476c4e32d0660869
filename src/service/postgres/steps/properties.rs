//! The properties that each kind of maintenance step declares: retries, blockers and history.

use crate::service::postgres::WaitsFor;

pub(crate) struct Properties {
    /// How often the step is retried within one run if it cannot get a lock.
    pub(super) retries: usize,
    /// The transactions that can block the step. The step's error message names them.
    pub(super) waits_for: WaitsFor,
    /// Whether the step scans whole partitions. If so, it needs a long slot, it is cancelled when a
    /// migration waits for it, and a failure delays its retry by up to hours.
    pub(crate) reads_whole_partitions: bool,
    pub(crate) history: History,
}

/// How the event history records a completed step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    /// The step gets no event, and appears only in its run's list of steps.
    Routine,
    /// The run's event lists the step's table after this verb, as in `created inbox_2027_03_09`.
    Summary(&'static str),
    /// The step gets its own warning event, because somebody had damaged the inbox.
    Repair,
    /// The step gets its own event, which lists the settings that changed.
    Policy,
}
