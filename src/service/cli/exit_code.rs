//! The exit codes. `inboxd status` follows the convention of Nagios monitoring plugins.

use crate::service::{
    health::{Problem, ProblemKind, Snapshot, Status},
    inbox::Day,
    plan::{Action, Phase, Step},
    postgres::RunRecord,
};

pub(super) const SUCCESS: u8 = 0;
pub(super) const ERROR: u8 = 1;
pub(super) const USAGE: u8 = 2;

/// `inboxd status` could not check anything, because its arguments or settings are wrong.
pub(super) const UNKNOWN: u8 = 3;

/// The exit code that shells use for a program ended by Ctrl-C.
pub(super) const INTERRUPTED: u8 = 130;

/// The codes that Nagios reads as OK, WARNING and CRITICAL.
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
    error_if(failures(snapshot).next().is_some() || is_incomplete(run, snapshot))
}

/// `inboxd init` fails like `inboxd run`, but only for [`failures_of_setup`].
pub(super) fn of_init(run: &RunRecord, snapshot: &Snapshot) -> u8 {
    error_if(failures_of_setup(snapshot).next().is_some() || is_incomplete(run, snapshot))
}

/// `inboxd adopt` fails like `inboxd init`, but only shows a loss of messages. A test suite repeats
/// the command after it has truncated the table.
pub(super) fn of_adoption(run: &RunRecord, snapshot: &Snapshot) -> u8 {
    let is_failing =
        failures_of_setup(snapshot).any(|problem| problem.kind != ProblemKind::LostPartition);
    error_if(is_failing || is_incomplete(run, snapshot))
}

/// `inboxd repair` fails if a duplicate filter was not rebuilt, or for [`failures_of_setup`].
pub(super) fn of_repair(run: &RunRecord, snapshot: &Snapshot) -> u8 {
    // The filter is built by the step that closes partitions.
    let has_old_filter = failed_steps(run).any(|step| step.phase == Phase::Close);
    let has_partial_filter = snapshot
        .inboxes
        .iter()
        .any(|inbox| inbox.filter_progress.is_some());
    error_if(has_old_filter || has_partial_filter || failures_of_setup(snapshot).next().is_some())
}

fn error_if(has_failed: bool) -> u8 {
    if has_failed { ERROR } else { SUCCESS }
}

/// The failing problems, except blockages. One check cannot tell those from a short wait.
fn failures(snapshot: &Snapshot) -> impl Iterator<Item = &Problem> {
    snapshot
        .problems
        .iter()
        .filter(|problem| problem.severity == Status::Failing)
        .filter(|problem| !ProblemKind::BLOCKAGES.contains(&problem.kind))
}

/// The [`failures`], except stuck removals. Those must not stop a deployment that waits for `init`.
fn failures_of_setup(snapshot: &Snapshot) -> impl Iterator<Item = &Problem> {
    failures(snapshot).filter(|problem| !problem.is_stuck_removal())
}

fn is_incomplete(run: &RunRecord, snapshot: &Snapshot) -> bool {
    let has_unstored_policy = failed_steps(run).any(|step| step.action == Action::StorePolicy);
    has_unstored_policy || lacks_tomorrow(snapshot)
}

/// The steps that have an error. That includes a removal that `keep_while` has prevented.
fn failed_steps(run: &RunRecord) -> impl Iterator<Item = &Step> {
    run.steps
        .iter()
        .filter(|record| record.error().is_some())
        .map(|record| &record.step)
}

/// Whether the partitions of any inbox run out before the end of tomorrow.
fn lacks_tomorrow(snapshot: &Snapshot) -> bool {
    // A database that was never read has no inboxes.
    let Some(now) = snapshot.observed_at else {
        return false;
    };
    let needed_seconds = (Day::containing(now).plus(1).end() - now).num_seconds();
    snapshot
        .inboxes
        .iter()
        .filter_map(|inbox| inbox.runway_seconds)
        .any(|runway| runway < needed_seconds)
}
