//! Client-side timeouts, so that inboxd does not hang on a connection that stops responding.
//!
//! Some statements take minutes, so a second connection checks that the server is still executing a
//! slow one. If the response was lost, inboxd terminates the backend to free its locks.

use std::{pin::pin, time::Duration};

use chrono::{DateTime, Utc};
use sqlx::AssertSqlSafe;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{endpoint::Endpoint, link::Link};
use crate::service::{
    error::{Error, ErrorKind, Result},
    postgres::{Sql, sql},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(4);

/// The client waits this much longer than `statement_timeout`, whose error message is clearer.
const GRACE: Duration = Duration::from_secs(10);

/// A backend must be seen idle twice, because the first time its response may be in transit.
const MAX_IDLE_CHECKS: u32 = 2;
const MAX_FAILED_CHECKS: u32 = 8;

/// The time when a task was last active. A session updates it for each statement and while waiting.
#[derive(Debug, Clone)]
pub(crate) struct Heartbeat(watch::Sender<Instant>);

impl Default for Heartbeat {
    fn default() -> Self {
        Self(watch::Sender::new(Instant::now()))
    }
}

impl Heartbeat {
    pub(crate) fn beat(&self) {
        self.0.send_replace(Instant::now());
    }

    /// Awaits something other than a statement, and shows meanwhile that the task is not stuck.
    pub(crate) async fn keep_up_during<T>(&self, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        loop {
            self.beat();
            if let Ok(output) = timeout(CHECK_INTERVAL, &mut wait).await {
                return output;
            }
        }
    }

    pub(crate) fn age(&self) -> Duration {
        self.0.borrow().elapsed()
    }
}

/// Watches the backend of one session while it executes a statement.
pub(super) struct Deadline<'a> {
    pub(super) endpoint: &'a Endpoint,
    pub(super) pid: i32,
    pub(super) connected_at: DateTime<Utc>,
    pub(super) heartbeat: &'a Heartbeat,
    /// Whether to cancel the statement if a migration waits for it, as autovacuum does. Inserts
    /// would queue behind that migration.
    pub(super) yields_to_migrations: bool,
}

impl Deadline<'_> {
    /// Waits for a statement's response. If it is lost or overdue, terminates the backend and
    /// fails. The caller must then close the connection.
    pub(super) async fn wait_for<T>(
        &self,
        response: impl Future<Output = T>,
        statement_timeout: Duration,
    ) -> Result<T> {
        self.heartbeat.beat();
        let start = Instant::now();
        tokio::select! {
            biased;
            response = response => return Ok(response),
            _ = timeout(statement_timeout + GRACE, self.wait_until_lost()) => {}
        }

        let seconds = start.elapsed().as_secs();
        let message = format!("no answer from the server for {seconds} s");
        // If this fails too, the server's `idle_session_timeout` frees the run lock.
        let _ = self
            .evaluate_on_backend(sql!("pg_terminate_backend(pid)"))
            .await;
        Err(Error::new(ErrorKind::Unreachable, message))
    }

    /// Returns once the backend is idle, gone or unreachable, so that no response will arrive.
    /// If [`Self::yields_to_migrations`] is set, each check also cancels the statement when a
    /// migration waits for it, or when it waits for a page that an open cursor has pinned. A freeze
    /// does that, and `lock_timeout` does not end such a wait.
    async fn wait_until_lost(&self) {
        // PostgreSQL 19 has renamed the wait event BufferPin to BufferCleanup.
        let yield_or_check_activity = sql!(
            "case when {yields} and (wait_event in ('BufferPin', 'BufferCleanup') or exists (
               select from pg_locks as waiting
               where not granted and mode in ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock',
                 'AccessExclusiveLock') and locktype = 'relation'
                 and pg_stat_activity.pid = any (pg_blocking_pids(waiting.pid))
             )) then pg_cancel_backend(pid) else state not like 'idle%' end",
            yields = self.yields_to_migrations
        );

        let mut idle_checks = 0;
        let mut failed_checks = 0;
        while idle_checks < MAX_IDLE_CHECKS && failed_checks < MAX_FAILED_CHECKS {
            sleep(CHECK_INTERVAL).await;
            self.heartbeat.beat();
            let is_working = self.evaluate_on_backend(yield_or_check_activity.clone());
            match is_working.await {
                Ok(false) => idle_checks += 1,
                Err(error) if error.kind == ErrorKind::Unreachable => failed_checks += 1,
                // Any other error, such as "too many connections", shows that the server is up.
                Ok(true) | Err(_) => {
                    idle_checks = 0;
                    failed_checks = 0;
                }
            }
        }
    }

    /// Evaluates a condition on the backend's row in `pg_stat_activity`. False if the row is gone.
    /// The condition may have an effect, such as `pg_terminate_backend`. Its `case` makes sure that
    /// the server evaluates it for no other row.
    async fn evaluate_on_backend(&self, condition: Sql) -> Result<bool> {
        // After a failover, another session may have the same pid.
        let query = sql!(
            "set role none; set search_path = pg_catalog;
             select from pg_stat_activity where case
               when pid = {pid} and usename = session_user and backend_start <= {connected_at}
               then {condition} end",
            pid = self.pid,
            connected_at = self.connected_at,
            condition,
        );

        let check = async {
            let mut connection = Link::open(&self.endpoint.current_options()).await?;
            connection.fetch_all(AssertSqlSafe(query.to_string())).await
        };
        match timeout(CHECK_INTERVAL, check).await {
            Ok(rows) => Ok(!rows?.is_empty()),
            Err(_) => Err(Error::no_answer(CHECK_INTERVAL)),
        }
    }
}
