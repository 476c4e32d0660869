//! Starts the tasks of the service, and ends all of them together.

use std::time::Duration;

use anyhow::Context as _;
use tokio::{net::TcpListener, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    http,
    managed_database::{ManagedDatabase, Tasks},
};
use crate::{config::Config, run::Context};

/// Longer than any statement of a run, except one that reads whole days.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(35);

/// Maintains the inboxes and answers HTTP requests, until the context is stopped.
///
/// # Errors
/// If the configuration cannot be used, or if a task ends by itself. The process should then end
/// and be started again.
pub(crate) async fn serve(config: &Config, mut context: Context) -> anyhow::Result<()> {
    let (tokens, address) = (config.http.read_tokens()?, config.http.listen);
    let listener = TcpListener::bind(address).await.with_context(|| {
        format!("cannot listen on {address} (INBOXD_HTTP__LISTEN sets another address)")
    })?;
    tracing::info!(http = %listener.local_addr()?, schedule = %config.schedule.cron, "started");

    let stop = context.stop.child_token();
    context.stop = stop.clone();
    let mut tasks = Tasks::new();
    let database = ManagedDatabase::start(context, config, &mut tasks);
    tasks.spawn(http::listen(
        listener,
        http::router(database, tokens),
        stop.clone(),
    ));
    supervise(tasks, &stop).await
}

/// Waits for the shutdown, and then for the tasks. If one ends before the shutdown, all must end.
async fn supervise(mut tasks: Tasks, stop: &CancellationToken) -> anyhow::Result<()> {
    let first = stop.run_until_cancelled(tasks.join_next()).await.flatten();
    let first = first.filter(|_| !stop.is_cancelled());
    stop.cancel();
    let rest = async { while tasks.join_next().await.is_some() {} };
    if timeout(SHUTDOWN_TIMEOUT, rest).await.is_err() {
        tracing::warn!("a run or a request did not end in time");
    }
    match first {
        None => Ok(()),
        Some(Ok(result)) => result.and_then(|()| anyhow::bail!("a task of the service ended")),
        Some(Err(panic)) => Err(panic).context("a task of the service ended"),
    }
}
