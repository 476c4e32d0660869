//! Applies one step of a plan, and tries again if a lock was not free.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ConstantBuilder};

use crate::{
    inbox::Day,
    inspect::{Inbox, Parent},
    plan::{Action, Step},
    postgres::{
        DbError, ErrorKind, Script, Session,
        catalog::{
            self,
            blockers::{self, WaitsFor},
        },
        ddl::{partitions, schemas},
        guard,
        restore_key::restore_key,
    },
};

/// The time in which the sessions that queued behind an attempt can work.
const RETRY_DELAY: Duration = Duration::from_millis(300);

pub(crate) async fn apply(
    session: &mut Session,
    step: &Step,
    inbox: &Inbox,
) -> Result<(), DbError> {
    let waits_for = match step.action {
        Action::Finalize(_) | Action::RestoreKey(_) => WaitsFor::Snapshots,
        Action::Create(_) | Action::Filter { .. } | Action::Reset { .. } => WaitsFor::Writers,
        _ => WaitsFor::Users,
    };
    let start = Instant::now();
    let script = match prepare(session, &step.action, inbox).await {
        Ok(Some(script)) => script,
        Ok(None) => return Ok(()),
        Err(error) => {
            return Err(blockers::explain(
                session,
                &inbox.parent,
                waits_for,
                start.elapsed(),
                error,
            )
            .await);
        }
    };
    let retries = match step.action {
        // Inserts need these.
        Action::Create(_) | Action::Attach(_) => 4,
        Action::RepairGuard | Action::RestoreKey(_) => 10,
        Action::RepairCtidCheck | Action::Adjust { .. } => 4,
        // The first of its two transactions may have committed.
        Action::Detach(_) => 0,
        _ => 1,
    };
    let result = retry(session, &script, &inbox.parent, retries, waits_for).await;
    // A row has become unfinished during the detach, and its worker must find it again.
    if let (Err(error), Action::Drop(day) | Action::Keep(day)) = (&result, &step.action)
        && error.kind == ErrorKind::UnfinishedWork
    {
        let attach = Step {
            action: Action::Attach(day.clone()),
            ..step.clone()
        };
        Box::pin(apply(session, &attach, inbox)).await?;
    }
    result
}

/// Does the part of an action that is more than a script, and returns the script for the rest.
async fn prepare(
    session: &mut Session,
    action: &Action,
    inbox: &Inbox,
) -> Result<Option<Script>, DbError> {
    // Somebody has dropped all our objects, and maybe their schema.
    if matches!(
        action,
        Action::RepairChangeTrigger | Action::RepairGuard | Action::RepairCtidCheck
    ) && inbox.parent.objects.is_none()
    {
        schemas::require_free_names(session, inbox).await?;
        if let Some(create) = schemas::create_for(session, inbox).await? {
            session.execute(&create).await?;
        }
    }
    match action {
        Action::RepairGuard => {
            let today = Day::containing(catalog::server_state(session).await?.now);
            return Ok(Some(guard::repair(inbox, today)));
        }
        Action::Open(days) => guard::open(session, inbox.name(), *days).await?,
        Action::Filter { until } => guard::close_before(session, inbox, *until).await?,
        Action::RestoreKey(day) => return restore_key(session, inbox, &day.partition).await,
        Action::Reset { reopen } => guard::reset(session, inbox.name(), *reopen).await?,
        action if action.needs_reset(inbox) => guard::reset(session, inbox.name(), None).await?,
        _ => {}
    }
    Ok(partitions::script(action, inbox))
}

/// Executes a script that needs locks on an inbox. The last error names the blocking sessions.
pub(crate) async fn execute_with_retries(
    session: &mut Session,
    script: &Script,
    inbox: &Parent,
    retries: usize,
) -> Result<(), DbError> {
    retry(session, script, inbox, retries, WaitsFor::Users).await
}

async fn retry(
    session: &mut Session,
    script: &Script,
    inbox: &Parent,
    retries: usize,
    waits_for: WaitsFor,
) -> Result<(), DbError> {
    let mut delays = ConstantBuilder::new()
        .with_delay(RETRY_DELAY)
        .with_max_times(retries)
        .build();
    loop {
        let start = Instant::now();
        let Err(error) = session.execute(script).await else {
            return Ok(());
        };
        match delays.next() {
            Some(delay) if error.kind == ErrorKind::Busy => tokio::time::sleep(delay).await,
            _ => {
                let waited = start.elapsed().max(RETRY_DELAY);
                return Err(blockers::explain(session, inbox, waits_for, waited, error).await);
            }
        }
    }
}
