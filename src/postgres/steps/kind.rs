//! What each kind of step must declare about itself, besides its statements.

use crate::postgres::WaitsFor;

pub(crate) struct Kind {
    /// How often it is tried again at once if a lock was not free. The next run tries in any case.
    pub(super) retries: usize,
    /// The transactions that can keep it from getting its locks. Its error names them.
    pub(super) waits_for: WaitsFor,
    /// Whether an attempt is so costly that the service pauses for up to hours after a failure.
    pub(crate) reads_whole_days: bool,
    pub(crate) history: History,
}

/// How the history records a step that was done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    /// It is only among the steps of its run.
    Routine,
    /// The event of the run names its table after this verb: `Run 7: created inbox_2027_03_09`.
    Summary(&'static str),
    /// It has a warning of its own, because somebody has damaged the inbox.
    Repair,
    /// It has an event of its own, with the settings that have changed.
    Policy,
}
