//! Starts the tasks of `inboxd serve`, and shuts all of them down together.

use std::{
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use anyhow::Context as _;
use tokio::{net::TcpListener, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    InitMode,
    http::{self, Access, LocalAccess},
    managed_database::ManagedDatabase,
    scheduler,
    webhook::Webhook,
    webhook_client::WebhookClient,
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
    init_mode: InitMode,
    local_access: LocalAccess,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let access = Access {
        tokens: config.http.load_tokens(&config.variables)?,
        local: local_access,
    };
    let client = config
        .webhook
        .url
        .clone()
        .map(WebhookClient::new)
        .transpose()?;
    let listener = bind(config.http.listen).await?;
    let targets = Vec::from_iter(contexts.iter().map(|context| context.database.to_string()));
    tracing::info!(
        databases = targets.join("; "),
        http = %listener.local_addr()?,
        schedule = %config.schedule.cron,
        "the service has started"
    );

    // A failed task stops the other tasks through this token, without cancelling the caller's.
    let stop = stop.child_token();
    let mut tasks = JoinSet::new();
    let mut databases = Vec::new();
    let schedule_interval = config.schedule.cron.longest_interval(crate::clock::now());
    for mut context in contexts {
        context.schedule_interval = Some(schedule_interval);
        context.stop = stop.clone();
        // One post is enough to test the receiver, however many databases there are.
        let makes_first_post = databases.is_empty();
        let webhook = client
            .clone()
            .map(|client| Webhook::new(client, config.observer.interval(), makes_first_post));
        let (database, workers) = ManagedDatabase::new(context, config, webhook);
        workers.spawn(&mut tasks, init_mode);
        databases.push(database);
    }

    let runs = databases.iter().map(|database| database.runs.clone());
    let (cron, runs, until) = (config.schedule.cron.clone(), runs.collect(), stop.clone());
    tasks.spawn(async move {
        let schedule = scheduler::follow_cron(&cron, runs);
        if let Some(Err(error)) = until.run_until_cancelled(schedule).await {
            tracing::error!(%error, "the schedule has failed");
        }
    });

    let router = http::router(databases.into(), access, stop.clone());
    tasks.spawn(http::listen(listener, router, stop.clone()));

    supervise(tasks, &stop).await
}

/// Returns what would keep [`serve`] from starting. The port is not tried, because the running
/// service usually has it.
pub(crate) fn configuration_errors(config: &Config) -> Vec<anyhow::Error> {
    let tokens = config.http.load_tokens(&config.variables);
    let webhook = config
        .webhook
        .url
        .clone()
        .map(WebhookClient::new)
        .transpose();
    let address = UdpSocket::bind((config.http.listen.ip(), 0));
    let errors = [
        tokens.err(),
        webhook.context("webhook.url").err(),
        address.context("http.listen").err(),
    ];
    errors.into_iter().flatten().collect()
}

async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| {
        format!("cannot listen on {address} (set INBOXD_HTTP__LISTEN to use another address)")
    })
}

/// Waits for shutdown, then for the tasks. If a task ends early, stops the others and fails.
async fn supervise(mut tasks: JoinSet<()>, stop: &CancellationToken) -> anyhow::Result<()> {
    let first_ended = stop.run_until_cancelled(tasks.join_next()).await.flatten();
    // Read this before the `cancel` below, which would make every end look like a shutdown.
    let is_shutdown = stop.is_cancelled();

    stop.cancel();
    let all_ended = async { while tasks.join_next().await.is_some() {} };
    if timeout(SHUTDOWN_TIMEOUT, all_ended).await.is_err() {
        tracing::warn!(
            "shutting down although a maintenance run or an HTTP request has not finished after \
             {} seconds",
            SHUTDOWN_TIMEOUT.as_secs()
        );
    }

    if is_shutdown {
        return Ok(());
    }
    match first_ended {
        Some(Err(panic)) => Err(panic).context("an internal task ended unexpectedly"),
        Some(Ok(())) | None => anyhow::bail!("an internal task ended unexpectedly"),
    }
}
