//! Checks the inbox before the consumer subscribes, so that wrong settings cost no delivery. Keeps
//! checking the database while the consumer runs.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::sleep;

use super::{
    full_pool,
    names::{self, Protection},
};
use crate::consumer::{
    Error, ErrorKind,
    broker::{
        health::{Health, Problem},
        settings::Settings,
        timeouts::DEFAULT_BACKOFF,
    },
    retry_rules::Blame,
    time_limit::{self, ANSWER_TIMEOUT},
};

/// How often a running consumer checks the database.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a failed check. A failover can leave the pool full of connections that no longer
/// answer, and each failed check closes only one of them, so the pause is short.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the database is reachable, and checks the inbox's key, columns and privileges.
/// Completes the settings with what it finds. A temporary error is reported to `health` and
/// retried without limit. Any other error is returned.
pub(crate) async fn wait_for_inbox(settings: &mut Settings, health: &Health) -> Result<(), Error> {
    let mut failures = 0;
    while let Err(error) = check_at_start(settings).await {
        let is_temporary =
            error.kind == ErrorKind::Unavailable || Blame::of(error.kind) == Blame::Nobody;
        if !is_temporary {
            return Err(error);
        }
        health.report(Problem::Database, error);
        failures += 1;
        sleep(DEFAULT_BACKOFF.pause_after(failures)).await;
    }
    health.resolve(Problem::Database);
    Ok(())
}

/// Checks the database for as long as the consumer runs, so that an idle one reports an outage too.
/// Returns only if the consumer is misconfigured, which must end the run. Other errors are reported
/// to `health`.
pub(crate) async fn watch_database(settings: &Settings, health: &Health) -> Error {
    let mut interval = CHECK_INTERVAL;
    loop {
        sleep(interval).await;
        interval = CHECK_INTERVAL;
        match check_while_running(settings).await {
            Ok(()) => health.resolve(Problem::Database),
            Err(error) if error.kind == ErrorKind::Misconfigured => return error,
            // The check may only have waited behind handlers. `full_pool::watch` finds that out.
            Err(error) if !error.is_from_server() && full_pool::is_busy(&settings.pool).await => {}
            Err(error) => {
                health.report(Problem::Database, error);
                interval = RECHECK_INTERVAL;
            }
        }
    }
}

/// Makes one attempt to check the inbox and register the consumer's name. It also completes
/// `settings` with the name column.
async fn check_at_start(settings: &mut Settings) -> Result<(), Error> {
    let mut lease = settings.inbox.begin(&settings.pool).await?;
    let check = async {
        let mut transaction = lease.transaction()?;
        resolve_columns(settings, &mut transaction).await?;
        let protection = names::register(settings, &mut transaction).await?;
        drop(transaction);
        lease.commit().await?;
        Ok(protection)
    };

    match time_limit::await_database(ANSWER_TIMEOUT, check).await {
        Ok(Protection::NameInKey | Protection::Registered) => Ok(()),
        Ok(Protection::Unchecked) if settings.is_only_consumer => Ok(()),
        Ok(Protection::Unchecked) => Err(names::unchecked_name_error(settings)),
        // This closes a read-only connection, so that the next attempt can reach a primary.
        Err(error) => Err(lease.abort(error).await),
    }
}

/// Registers the name again, because the table may have been adopted since the consumer started.
async fn check_while_running(settings: &Settings) -> Result<(), Error> {
    let mut lease = settings.inbox.begin(&settings.pool).await?;
    let check = async {
        let mut transaction = lease.transaction()?;
        names::register(settings, &mut transaction).await?;
        drop(transaction);
        lease.commit().await
    };

    match time_limit::await_database(ANSWER_TIMEOUT, check).await {
        Ok(()) => Ok(()),
        Err(error) => Err(lease.abort(error).await),
    }
}

/// Checks that the consumer's columns fit the inbox, and records in `settings` which column stores
/// its name and whether that column is in the key.
async fn resolve_columns(
    settings: &mut Settings,
    connection: &mut PgConnection,
) -> Result<(), Error> {
    let columns = settings
        .columns
        .iter()
        .map(|(name, _)| name.as_str())
        .collect();
    let chosen = settings.name_column.as_deref();
    let check = settings
        .inbox
        .check_columns(connection, columns, chosen, &settings.name);
    if let Some(column) = check.await? {
        settings.is_name_in_key = column.is_in_key;
        settings.name_column = Some(column.name);
    }
    Ok(())
}
