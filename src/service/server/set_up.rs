//! `inboxd serve --init`: the service sets up each database that is not set up yet.

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::sleep;
use tokio_util::sync::DropGuard;

use crate::service::{
    commands::init,
    error::Result,
    run::{self, Context},
};

/// Whether the service runs `inboxd init` when it starts.
#[derive(Clone, Copy)]
pub(crate) enum InitMode {
    IfNeeded,
    Never,
}

/// Runs `init` until it succeeds or the service stops. Drops `first_attempt` after the first try,
/// which lets the scheduler and the health checks begin.
///
/// `init` is skipped if the schema `inboxd` already exists. Running it at every restart would
/// replace a dropped inbox with an empty one, or manage an unmanaged inbox again.
pub(super) async fn init_if_needed(context: &Context, first_attempt: DropGuard) {
    let mut first_attempt = Some(first_attempt);
    let mut set_up = SetUp::default();
    for delay in ExponentialBuilder::new().without_max_times().build() {
        let Err(error) = set_up.attempt(context).await else {
            return;
        };
        tracing::warn!(%error, "could not set up the database, and will retry");
        drop(first_attempt.take());

        tokio::select! {
            () = sleep(delay) => {}
            () = context.stop.cancelled() => return,
        }
    }
}

/// What one attempt to set up a database leaves for the next.
#[derive(Default)]
struct SetUp {
    /// Once set, it stays set: an attempt can fail after it has created the schema `inboxd`.
    is_needed: bool,
}

impl SetUp {
    /// Sets up the database if it needs that. A shutdown counts as a success.
    async fn attempt(&mut self, context: &Context) -> Result<()> {
        match context.stop.run_until_cancelled(is_set_up(context)).await {
            None => return Ok(()),
            Some(Err(error)) => return Err(error),
            Some(Ok(false)) => self.is_needed = true,
            Some(Ok(true)) => {}
        }

        if self.is_needed {
            init::init(context).await?;
            run::run(context).await?;
        }
        Ok(())
    }
}

async fn is_set_up(context: &Context) -> Result<bool> {
    let mut session = context.database.connect().await?;
    init::has_control_schema(&mut session).await
}
