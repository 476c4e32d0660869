//! The exit codes. `inboxd status` follows the convention of Nagios monitoring plugins.

use crate::service::{
    health::{Snapshot, Status},
    inbox::Day,
    plan::{Action, Phase},
    postgres::RunRecord,
};

pub(super) const SUCCESS: u8 = 0;
pub(super) const ERROR: u8 = 1;
pub(super) const USAGE: u8 = 2;

/// `inboxd status` could not check anything, because its arguments or settings are wrong.
pub(super) const UNKNOWN: u8 = 3;

/// The exit code that shells use for a program ended by Ctrl-C.
pub(super) const INTERRUPTED: u8 = 130;

pub(super) fn of_status(status: Status) -> u8 {
    match status {
        Status::Healthy => 0,
        Status::Warning => 1,
        Status::Failing => 2,
    }
}

/// `inboxd run` fails if a policy was not stored, the health status is failing, or an inbox lacks a
/// partition for today or tomorrow.
pub(super) fn of_run(run: &RunRecord, snapshot: &Snapshot) -> u8 {
    let mut failed = run.steps.iter().filter(|record| record.error().is_some());
    let now = snapshot.observed_at.unwrap_or_default();
    let needed_seconds = (Day::containing(now).plus(1).end() - now).num_seconds();
    let runways = snapshot.inboxes.iter().map(|inbox| inbox.runway_seconds);
    if failed.any(|record| record.step.action == Action::StorePolicy)
        || snapshot.status == Status::Failing
        || runways.flatten().any(|runway| runway < needed_seconds)
    {
        return ERROR;
    }
    SUCCESS
}

/// `inboxd repair` fails if a duplicate filter was not rebuilt, or the health status is failing.
pub(super) fn of_repair(run: &RunRecord, snapshot: &Snapshot) -> u8 {
    let mut failed = run.steps.iter().filter(|record| record.error().is_some());
    if failed.any(|record| record.step.phase == Phase::Close) || snapshot.status == Status::Failing
    {
        return ERROR;
    }
    SUCCESS
}
