//! The life of the partitions: `init`, the run that keeps them, and the acts of operators.

pub(crate) mod acts;
pub(crate) mod adopt;
mod apply;
mod forecast;
mod init;
mod run;
mod unmanage;

pub(crate) use apply::Outcome;
pub(crate) use forecast::{MAX_FORECAST_DAYS, PlannedStep};
pub(crate) use init::init;
pub(crate) use run::{Observed, Report, Run, StepReport, observe};
pub(crate) use unmanage::unmanage;
