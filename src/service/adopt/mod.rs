//! `inboxd adopt`: makes an inbox of a table that is in use, and with `--undo` an ordinary table of
//! an inbox. Consumers continue inserting meanwhile.
//!
//! Progress is read from the catalog, so an interrupted adoption can be run again or undone. It
//! can also stay as it is: the table works as before until the last step.

mod adoption;
mod again;
mod baseline;
mod breaking_statements;
mod choose_key;
mod facts;
mod forecast;
mod former_holds;
mod manage;
mod memory;
pub(crate) mod open_problems;
mod plan;
mod predecessor;
mod refusals;
mod replace;
mod report;
mod request;
mod standby;
mod step;
mod stored_rows;
mod switch;
mod traffic;
mod undo;
mod usage;
mod warnings;
mod watch;
mod watch_objects;
mod worth;

pub(crate) use self::{
    adoption::Adoption,
    again::adopt_again,
    former_holds::describe_former_saved_rows,
    plan::AdoptionPlan,
    refusals::WAY_BACK,
    report::{Readiness, Report},
    request::AdoptionRequest,
    step::step_progress,
    undo::{Undo, Undone},
    watch::{MAX_WATCH_LENGTH, remove_abandoned_watch},
};
