//! Starts the tasks of `inboxd serve`, and shuts all of them down together.

use std::time::Duration;

use anyhow::Context as _;
use tokio::{net::TcpListener, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    http,
    managed_database::{Databases, ManagedDatabase, Tasks},
    scheduler,
    webhook::Receiver,
};
use crate::service::{config::Config, run::Context};

/// How long shutdown waits for tasks. Only statements that scan whole partitions can take longer.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(35);

/// Maintains the inboxes of these databases and answers HTTP requests, until `stop` is cancelled.
///
/// # Errors
/// Fails if the configuration is unusable, or if a task ends unexpectedly. The process should then
/// exit, so that its supervisor restarts it.
pub(crate) async fn serve(
    config: &Config,
    contexts: Vec<Context>,
    with_init: bool,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let (tokens, address) = (
        config.http.read_tokens(&config.variables)?,
        config.http.listen,
    );
    let receiver = config.webhook.url.clone().map(Receiver::new).transpose()?;
    let listener = TcpListener::bind(address).await.with_context(|| {
        format!("cannot listen on {address} (INBOXD_HTTP__LISTEN sets another address)")
    })?;
    tracing::info!(http = %listener.local_addr()?, schedule = %config.schedule.cron, "started");
    let (stop, mut tasks) = (stop.child_token(), Tasks::new());
    let databases = Databases::from_iter(contexts.into_iter().map(|mut context| {
        context.stop = stop.clone();
        let webhook = receiver.as_ref().map(Receiver::webhook);
        ManagedDatabase::start(context, config, webhook, with_init, &mut tasks)
    }));
    let runs = databases.iter().map(|database| database.runs.clone());
    let _jobs = scheduler::start_cron(&config.schedule.cron, runs.collect()).await?;
    tasks.spawn(http::listen(
        listener,
        http::router(databases, tokens),
        stop.clone(),
    ));
    supervise(tasks, &stop).await
}

/// Waits for shutdown, then for the tasks. If a task ends early, stops the others and fails.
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
        Some(Ok(())) => anyhow::bail!("a task of the service ended"),
        Some(Err(panic)) => Err(panic).context("a task of the service ended"),
    }
}
