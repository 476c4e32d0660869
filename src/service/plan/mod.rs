//! The planner: a pure function from the state of an inbox to the maintenance steps that are due.

mod analyze;
mod count;
mod create;
mod expire;
mod forecast;
mod freeze;
mod guard;
mod repair;
mod rules;
mod step;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    expire::{expiry, removal_at, removed_until},
    forecast::{MAX_FORECAST_DAYS, forecast},
    rules::{plan, store_policy},
    step::{Action, Conditions, Phase, Step, Target},
};
