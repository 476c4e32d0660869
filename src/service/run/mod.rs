//! A maintenance run: it reads the database, applies the steps that are due, and records them.

pub(crate) mod apply_settings;
pub(crate) mod backoff;
pub(crate) mod clock_check;
pub(crate) mod command;
mod context;
pub(crate) mod control_schema;
pub(crate) mod failed_tests;
mod journal;
mod observe;
mod order;
mod passes;
pub(crate) mod record;
mod rules;
pub(crate) mod standbys;

pub(crate) use self::{
    context::Context,
    observe::{Metadata, Observation},
    passes::{FinishedRun, Run, log_progress, run, run_after_repair},
    rules::StartedBy,
};
