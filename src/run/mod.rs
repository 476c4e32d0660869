//! A run: it observes the database, applies the steps that are due, and records them.

pub(crate) mod apply;
pub(crate) mod control_schema;
mod error;
pub(crate) mod history;
mod observe;
mod passes;
pub(crate) mod retry;

pub(crate) use self::{
    error::CommandError,
    observe::{Metadata, Observation, observe},
    passes::{Run, is_responsible, run},
};
