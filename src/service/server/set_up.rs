//! `inboxd serve --init`: the service sets up each database that is not set up for this version.

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::sleep;
use tokio_util::sync::DropGuard;

use crate::service::{
    commands::init,
    error::{ErrorKind, Result},
    postgres::Store,
    run::{self, Context},
};

/// Runs `init` until it succeeds, and drops `first_attempt` after its first try.
///
/// If the schema `inboxd` is up to date, `init` is skipped. Otherwise a restart would replace a
/// dropped inbox with an empty one, or manage an unmanaged inbox again.
pub(super) async fn init_if_needed(context: &Context, first_attempt: DropGuard) {
    let (mut first_attempt, mut has_begun) = (Some(first_attempt), false);
    for delay in ExponentialBuilder::new().without_max_times().build() {
        let Err(error) = attempt(context, &mut has_begun).await else {
            break;
        };
        tracing::warn!(%error, "could not set up the database");
        drop(first_attempt.take());
        if context
            .stop
            .run_until_cancelled(sleep(delay))
            .await
            .is_none()
        {
            break;
        }
    }
}

/// An attempt can fail after it has created the schema, so `has_begun` tells the next one to go on.
async fn attempt(context: &Context, has_begun: &mut bool) -> Result<()> {
    let connect = context.database.connect();
    let Some(session) = context.stop.run_until_cancelled(connect).await else {
        return Ok(());
    };
    match Store::open(&mut session?).await {
        Err(error) if error.kind == ErrorKind::NotInitialized => *has_begun = true,
        store => drop(store?),
    }
    if *has_begun {
        init::init(context).await?;
        run::run(context).await?;
    }
    Ok(())
}
