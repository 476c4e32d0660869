//! The service: configuration, scheduler, observer and HTTP.

pub(crate) mod http;
mod metrics;
pub(crate) mod observer;
mod page;
mod rates;
pub(crate) mod scheduler;
mod webhook;

use std::time::Duration;

use anyhow::Context;
use tokio::{net::TcpListener, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::postgres;
use http::{Access, Api};
use observer::Observer;
use scheduler::Scheduler;

/// Longer than any statement of a run, except the one that fills a filter.
const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(35);

/// Maintains the inboxes and answers HTTP requests until the shutdown.
///
/// # Errors
/// If the configuration cannot be used, or if a task ends before the shutdown. The process should then end and start again.
pub(crate) async fn serve(config: Config, shutdown: CancellationToken) -> anyhow::Result<()> {
    let options = config
        .database
        .url
        .context("no database is configured: set DATABASE_URL or database.url")?;
    let access = Access::read(&config.http)?;
    let listener = TcpListener::bind(config.http.listen)
        .await
        .with_context(|| format!("cannot listen on {}", config.http.listen))?;

    let (scheduler, worker) = Scheduler::new(options.clone(), config.inboxes.clone());
    let cron = config.schedule.cron;
    let (observer, snapshots) = Observer::new(
        options.clone(),
        config.inboxes.clone(),
        cron.clone(),
        worker.clone(),
    );
    let place = postgres::describe(&options);
    let api = Api::new(snapshots.clone(), worker, options, &config.inboxes);
    tracing::info!(http = %listener.local_addr()?, inboxes = config.inboxes.len(), schedule = %cron, "started");

    let stop = shutdown.child_token();
    let mut tasks = JoinSet::new();
    tasks.spawn(scheduler.run(cron, stop.clone()));
    let listen = http::listen(listener, http::router(api, access), stop.clone());
    tasks.spawn(async {
        listen.await;
        Ok(())
    });
    tasks.spawn(until(stop.clone(), observer.run()));
    if let Some(url) = config.webhook.url {
        tasks.spawn(until(stop.clone(), webhook::run(url, place, snapshots)));
    }
    supervise(tasks, &stop).await
}

/// A task that may be cut at any moment.
async fn until(
    stop: CancellationToken,
    task: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    stop.run_until_cancelled(task).await.unwrap_or(Ok(()))
}

/// Waits for the shutdown and then for the tasks. If one ends before it, all end.
async fn supervise(
    mut tasks: JoinSet<anyhow::Result<()>>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let first = stop.run_until_cancelled(tasks.join_next()).await.flatten();
    let first = first.filter(|_| !stop.is_cancelled());
    stop.cancel();
    let rest = timeout(SHUTDOWN_PATIENCE, async {
        while tasks.join_next().await.is_some() {}
    });
    if rest.await.is_err() {
        tracing::warn!("a run or a request did not end in time");
    }
    match first {
        None => Ok(()),
        Some(Ok(result)) => result.and_then(|()| anyhow::bail!("a task of the service ended")),
        Some(Err(panic)) => Err(panic).context("a task of the service ended"),
    }
}
