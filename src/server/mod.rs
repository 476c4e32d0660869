//! `inboxd serve`: the scheduler, the observer, HTTP and the webhook, each in a task of its own.

mod http;
mod metrics;
mod observer;
mod page;
mod rates;
mod recorder;
mod run_reason;
mod scheduler;
mod watchdog;
mod webhook;

use std::time::Duration;

use anyhow::Context;
use tokio::{net::TcpListener, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use self::{
    http::{Access, Api},
    observer::Observer,
    scheduler::Scheduler,
    watchdog::Watchdog,
};
use crate::{config::Config, inbox::Replica, postgres::Database};

/// Longer than any statement of a run, except the one that fills a filter.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(35);

/// Maintains the inboxes and answers HTTP requests until the shutdown.
///
/// # Errors
/// If the configuration cannot be used, or if a task ends before the shutdown. The process should
/// then end and start again.
pub(crate) async fn serve(
    config: Config,
    database: Database,
    replica: Replica,
    shutdown: &CancellationToken,
) -> anyhow::Result<()> {
    let (cron, http) = (config.cron, config.http);
    let access = Access::read(&http)?;
    let listener = TcpListener::bind(http.listen).await.with_context(|| {
        format!(
            "cannot listen on {} (INBOXD_HTTP__LISTEN sets another address)",
            http.listen
        )
    })?;
    tracing::info!(http = %listener.local_addr()?, schedule = %cron, "started");

    let watchdog = Watchdog::new();
    let (scheduler, worker) =
        Scheduler::new(&database, replica.clone(), watchdog.scheduler.clone());
    let (observer, snapshots) = Observer::new(
        database.with_heartbeat(&watchdog.observer),
        replica.clone(),
        cron.clone(),
        worker.clone(),
    );
    let api = Api::new(
        snapshots.clone(),
        worker,
        watchdog,
        database.clone(),
        replica,
    );

    let stop = shutdown.child_token();
    let mut tasks = JoinSet::new();
    tasks.spawn(scheduler.run(cron, stop.clone()));
    let listen = http::listen(listener, http::router(api, access), stop.clone());
    tasks.spawn(async {
        listen.await;
        Ok(())
    });
    tasks.spawn(until(stop.clone(), observer.run(config.observer_interval)));
    if let Some(url) = config.webhook_url {
        tasks.spawn(until(stop.clone(), webhook::run(url, database, snapshots)));
    }
    supervise(tasks, &stop).await
}

/// Runs a task that is safe to cancel at any moment.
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
    let rest = timeout(SHUTDOWN_TIMEOUT, async {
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
