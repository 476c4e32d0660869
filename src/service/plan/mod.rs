//! The planner: a pure function from the state of an inbox to the maintenance steps that are due.

mod analyze;
mod count;
mod create;
mod cron;
mod expire;
mod forecast;
mod freeze;
mod guard;
mod overdue;
mod repair;
mod rules;
mod saved_rows;
mod step;
mod stuck;
#[cfg(test)]
mod tests;
mod timetable;

#[cfg(test)]
pub(crate) use self::forecast::simulate_steps;
pub(crate) use self::{
    cron::Cron,
    expire::{has_expired_unseen, is_referenced, removal_at, removed_until},
    forecast::{MAX_FORECAST_DAYS, forecast},
    overdue::{expiry_after_hold, expiry_after_run, overdue_at},
    rules::{plan, store_policy},
    saved_rows::remove_hold_triggers,
    step::{Action, Conditions, Phase, Step, Target},
    stuck::{RemovalAttempt, long_stuck_since, stuck_after_run},
    timetable::Timetable,
};
