//! Applies one step of a plan, within limits that inserts do not notice.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sqlx::PgConnection;

use crate::{
    inbox::{InboxState, Policy},
    plan::{Action, Step},
    postgres::{self, DbError, ErrorKind, guard},
};

/// What became of a step.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    /// It is done.
    Done,
    /// It failed, and the next run tries it again.
    Failed(DbError),
}

/// Inserts need what is created: a lock that is taken is worth another try within this run.
const CREATION_ATTEMPTS: u32 = 5;

/// Applies a step. A lock that is not free in time is tried again for what inserts need, and left to the next run otherwise.
pub(super) async fn apply(
    connection: &mut PgConnection,
    step: &Step,
    state: &InboxState,
    policy: &Policy,
) -> Outcome {
    let attempts = match step.action {
        Action::Create | Action::Attach => CREATION_ATTEMPTS,
        _ => 1,
    };
    let mut attempt = 1;
    loop {
        match try_apply(connection, step, state, policy).await {
            Ok(()) => return Outcome::Done,
            Err(error) if error.kind() == ErrorKind::Busy && attempt < attempts => {
                tokio::time::sleep(Duration::from_millis(200) * attempt).await;
                attempt += 1;
            }
            Err(error) if error.kind() == ErrorKind::Busy => {
                return Outcome::Failed(
                    postgres::name_blockers(connection, &step.inbox, error).await,
                );
            }
            Err(error) => return Outcome::Failed(error),
        }
    }
}

async fn try_apply(
    connection: &mut PgConnection,
    step: &Step,
    state: &InboxState,
    policy: &Policy,
) -> Result<(), DbError> {
    let from = step.range.from.unwrap_or_default();
    let hides_past = state.guard.hides(step.range);
    match step.action {
        Action::Reopen => return guard::reopen(connection, &step.inbox, from).await,
        Action::Filter => {
            // The steps before this one may have created the partition of today.
            let states = postgres::read_inboxes(connection, std::slice::from_ref(policy)).await?;
            let state = states.first().unwrap_or(state);
            return guard::close_past(connection, state, step.range.to.unwrap_or_default()).await;
        }
        // The filter knows nothing of the messages in it.
        Action::Attach | Action::Create if hides_past => {
            guard::reopen(connection, &step.inbox, from).await?
        }
        _ => {}
    }
    postgres::execute(connection, &postgres::script(step, state, policy)).await
}
