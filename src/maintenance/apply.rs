//! Applies one step of a plan, and tries again if a lock was not free.

use std::time::Duration;

use backon::{BackoffBuilder, ConstantBuilder};

use crate::{
    inbox::{Inbox, Table},
    plan::{Action, Step},
    postgres::{DbError, ErrorKind, Script, Session, blockers, ddl, guard},
};

/// The time in which the sessions that queued behind an attempt can work.
const RETRY_DELAY: Duration = Duration::from_millis(300);

pub(super) async fn apply(
    session: &mut Session,
    step: &Step,
    inbox: &Inbox,
) -> Result<(), DbError> {
    let guard_change = match &step.action {
        Action::Open { days, .. } => guard::open(session, inbox.name(), *days).await,
        Action::Filter { until } => guard::close_before(session, inbox, *until).await,
        Action::UpdateGuard => guard::follow_rename(session, inbox.name()).await,
        Action::Reset { reopen } => guard::reset(session, inbox.name(), *reopen).await,
        action if action.needs_reset(inbox) => guard::reset(session, inbox.name(), None).await,
        _ => Ok(()),
    };
    if let Err(error) = guard_change {
        return Err(blockers::explain(session, &inbox.table, error).await);
    }
    let Some(script) = ddl::script(&step.action, inbox) else {
        return Ok(());
    };
    let retries = match step.action {
        // Inserts need these.
        Action::Create(_) | Action::Attach(_) => 4,
        // Its first half may be committed.
        Action::Detach(_) => 0,
        _ => 1,
    };
    let result = execute_with_retries(session, &script, &inbox.table, retries).await;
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

/// Executes a script that needs locks on an inbox. The last error names who was in the way.
pub(super) async fn execute_with_retries(
    session: &mut Session,
    script: &Script,
    inbox: &Table,
    retries: usize,
) -> Result<(), DbError> {
    let mut delays = ConstantBuilder::new()
        .with_delay(RETRY_DELAY)
        .with_max_times(retries)
        .build();
    while let Err(error) = session.execute(script).await {
        match delays.next() {
            Some(delay) if error.kind == ErrorKind::Busy => tokio::time::sleep(delay).await,
            _ => return Err(blockers::explain(session, inbox, error).await),
        }
    }
    Ok(())
}
