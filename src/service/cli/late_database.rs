//! Lets a deployment's `inboxd init` wait for a database that starts at the same time, such as a
//! proxy in the same pod. An operator at a terminal learns of a wrong address at once.

use std::{
    io::{IsTerminal, stderr, stdin},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::service::{
    error::{ErrorKind, Result},
    postgres::Database,
    run::Context,
};

/// The three attempts of the chart's Job must end within the five minutes for which Helm waits.
const PATIENCE: Duration = Duration::from_secs(30);

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Waits until the database accepts a connection. A named database gets no such wait, because one
/// that is down must not delay the result of the others.
pub(super) async fn wait_if_unattended(context: &Context) -> Result<()> {
    if stdin().is_terminal() || stderr().is_terminal() || context.database.name.is_some() {
        return Ok(());
    }
    let result = context
        .stop
        .run_until_cancelled(wait(&context.database))
        .await;
    result.unwrap_or(Ok(()))
}

/// Fails with the last error. Only an unreachable server is tried again, and not a refused login.
async fn wait(database: &Database) -> Result<()> {
    let start = Instant::now();
    let mut has_warned = false;
    loop {
        let Err(error) = database.connect().await else {
            return Ok(());
        };
        if error.kind != ErrorKind::Unreachable || start.elapsed() >= PATIENCE {
            return Err(error);
        }
        if !has_warned {
            tracing::warn!("{error}. Trying again for up to {} s", PATIENCE.as_secs());
            has_warned = true;
        }
        sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::postgres::ConnectionString;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_database_that_never_listens_ends_with_its_address() {
        let url = ConnectionString::parse("postgres://?host=/nowhere", |_| None).unwrap();
        let start = Instant::now();
        let error = wait(&Database::new(None, url)).await.unwrap_err();

        assert!((PATIENCE..2 * PATIENCE).contains(&start.elapsed()));
        assert!(error.message.starts_with("connect to /nowhere"), "{error}");
    }
}
