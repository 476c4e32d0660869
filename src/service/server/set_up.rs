//! `inboxd serve --init`: the service sets up each database that is not set up yet.

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::sleep;
use tokio_util::sync::DropGuard;

use crate::service::{
    commands::init,
    error::{ErrorKind, Result},
    postgres::Store,
    run::{self, Context},
};

/// Runs `init` until it succeeds or the service stops. Drops `first_attempt` after the first try,
/// which lets the scheduler and the health checks begin.
///
/// If the schema `inboxd` exists, `init` is skipped. Otherwise a restart would replace a
/// dropped inbox with an empty one, or manage an unmanaged inbox again.
pub(super) async fn init_if_needed(context: &Context, first_attempt: DropGuard) {
    let mut first_attempt = Some(first_attempt);
    let mut needs_init = false;
    for delay in ExponentialBuilder::new().without_max_times().build() {
        let Err(error) = try_set_up(context, &mut needs_init).await else {
            return;
        };
        tracing::warn!(%error, "could not set up the database");
        drop(first_attempt.take());

        tokio::select! {
            () = sleep(delay) => {}
            () = context.stop.cancelled() => return,
        }
    }
}

/// Sets up the database if it needs that. An attempt can fail after it has created the schema
/// `inboxd`, so `needs_init` stays set for the next one.
async fn try_set_up(context: &Context, needs_init: &mut bool) -> Result<()> {
    let Some(result) = context.stop.run_until_cancelled(is_set_up(context)).await else {
        return Ok(());
    };
    let is_set_up = result?;
    if !is_set_up {
        *needs_init = true;
    }

    if *needs_init {
        init::init(context).await?;
        run::run(context).await?;
    }
    Ok(())
}

async fn is_set_up(context: &Context) -> Result<bool> {
    let mut session = context.database.connect().await?;
    match Store::open(&mut session).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind == ErrorKind::NotInitialized => Ok(false),
        Err(error) => Err(error),
    }
}
