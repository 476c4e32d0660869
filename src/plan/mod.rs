//! The plan of a run: a pure function from an inbox to the steps that are due.

mod create;
mod expire;
mod forecast;
mod guard;
mod repair;
mod rules;
mod step;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    expire::{expiry, removal_at, removed_until},
    forecast::{MAX_FORECAST_DAYS, forecast},
    repair::store_policy,
    rules::plan,
    step::{Action, Conditions, Phase, Step, Target},
};
