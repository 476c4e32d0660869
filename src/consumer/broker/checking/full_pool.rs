//! Tells slow handlers from an unreachable server. Both fill the pool while nothing commits, so the
//! question needs a connection outside the pool. The answer changes only the status.

use std::{convert::Infallible, time::Duration};

use sqlx::{ConnectOptions, Connection, PgPool};
use tokio::time::sleep;

use crate::consumer::{
    Error,
    broker::{
        dispatching::progress::Progress,
        health::{Health, Problem},
    },
    time_limit,
};

/// The server is tested after each such period without a commit.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// With two quiet periods and the status's grace period, an outage is reported within 27 seconds.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports to `health` whether the server answers, whenever the pool is full and nothing commits.
pub(crate) async fn watch(pool: &PgPool, progress: &Progress, health: &Health) -> Infallible {
    loop {
        let commits = progress.commits();
        sleep(QUIET_PERIOD).await;
        if progress.commits() != commits || !is_full(pool) {
            continue;
        }
        match time_limit::await_database(LOGIN_TIMEOUT, try_login(pool)).await {
            Ok(()) => health.resolve(Problem::Database),
            Err(error) => health.report(Problem::Database, error),
        }
    }
}

/// Whether the connections in use explain why the pool has lent no other. Either the pool is full,
/// or the server answers but admits no more, as when the role has a connection limit.
pub(super) async fn is_busy(pool: &PgPool) -> bool {
    let are_all_in_use = pool.size() > 0 && pool.num_idle() == 0;
    let login = time_limit::await_database(LOGIN_TIMEOUT, try_login(pool));
    is_full(pool) || (are_all_in_use && login.await.is_ok())
}

/// Whether the pool has no idle connection, and may open no further one.
pub(crate) fn is_full(pool: &PgPool) -> bool {
    pool.num_idle() == 0 && pool.size() >= pool.options().get_max_connections()
}

/// Opens a connection and closes it. It sends no statement, because a pooler would queue that
/// behind the handlers.
async fn try_login(pool: &PgPool) -> Result<(), Error> {
    match pool.connect_options().connect().await {
        Ok(connection) => {
            // The server has answered, however the connection ends.
            let _ = connection.close().await;
            Ok(())
        }
        // A refusal is an answer too. The pool may hold all connections that the role may have.
        Err(sqlx::Error::Database(_)) => Ok(()),
        Err(error) => Err(Error::from_own_statement(error)),
    }
}
