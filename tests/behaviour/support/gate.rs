//! Stops a maintenance run or a consumer at an exact point, so that a test can act in a window that
//! otherwise lasts for milliseconds. The product has no hook for this: a gate is a function that a
//! trigger of the test calls, and that waits for an advisory lock.

use std::fmt::Debug;

use sqlx::PgConnection;
use tokio::task::JoinHandle;

use super::{
    Database, Output, Program, eventually,
    scenario::{Scenario, attempt_on},
};

/// The key of the advisory lock.
const KEY: i32 = 77;

/// A session that calls `public.gate()` waits until the gate is opened. A scenario has at most one.
pub(crate) struct Gate {
    admin: Database,
    keeper: PgConnection,
}

impl Gate {
    pub(crate) async fn new(scenario: &Scenario) -> Self {
        let mut keeper = scenario.admin.connect().await;
        let close = format!(
            "create function public.gate() returns boolean language sql set lock_timeout = 0
                 return pg_advisory_xact_lock_shared({KEY}) is not null;
             select pg_advisory_lock({KEY})"
        );
        attempt_on(&mut keeper, &close).await.unwrap();
        Self {
            admin: scenario.admin.clone(),
            keeper,
        }
    }

    /// Stops inboxd before each DDL command for which an SQL condition holds. inboxd sends a whole
    /// transaction as one query, so a condition on `current_query()` stops it at the first command.
    pub(crate) async fn before_ddl(scenario: &Scenario, condition: &str) -> Self {
        let gate = Self::new(scenario).await;
        let trigger = format!(
            "create function stop_inboxd() returns event_trigger language plpgsql
             set search_path = public, inboxd_partitions as $stop$ begin
                 if current_setting('application_name') = 'inboxd' and ({condition}) then
                     perform gate();
                 end if;
             end $stop$;
             create event trigger stop_inboxd on ddl_command_start execute function stop_inboxd()"
        );
        scenario.admin.execute(&trigger).await;
        gate
    }

    /// Starts a command, and returns once it waits at the gate.
    pub(crate) async fn stop(&self, program: Program) -> JoinHandle<Output> {
        self.wait_for_arrival(tokio::spawn(program.run())).await
    }

    /// As [`start_statement`], but the statement must come to wait at the gate.
    pub(crate) async fn stop_statement(
        &self,
        database: &Database,
        sql: &str,
    ) -> JoinHandle<Result<u64, String>> {
        self.wait_for_arrival(start_statement(database, sql).await)
            .await
    }

    async fn wait_for_arrival<T: Debug>(&self, task: JoinHandle<T>) -> JoinHandle<T> {
        let is_reached = format!(
            "select exists (
                 select from pg_locks
                 where locktype = 'advisory' and objid = {KEY} and not granted)"
        );
        wait_for_end_or(&task, &self.admin, &is_reached).await;
        if task.is_finished() {
            panic!("the gate was not reached: {:?}", task.await.unwrap());
        }
        task
    }

    /// Lets all sessions pass from now on.
    pub(crate) async fn open(mut self) {
        let unlock = "select pg_advisory_unlock_all()";
        attempt_on(&mut self.keeper, unlock).await.unwrap();
    }
}

/// A maintenance run that waits at a gate.
pub(crate) struct StoppedRun {
    gate: Gate,
    run: JoinHandle<Output>,
}

impl StoppedRun {
    /// Starts a run, and stops it as [`Gate::before_ddl`] does.
    pub(crate) async fn before_ddl(scenario: &Scenario, condition: &str) -> Self {
        let gate = Gate::before_ddl(scenario, condition).await;
        let run = gate.stop(scenario.inboxd(&["run", "--json"])).await;
        Self { gate, run }
    }

    /// Lets the run continue to its end. Its steps may fail.
    pub(crate) async fn finish(self) -> Output {
        self.gate.open().await;
        self.run.await.unwrap()
    }
}

/// Sends statements in a new session, and returns once they have ended or wait for a lock. A test
/// can thus continue to the harm if a lock is missing. The task's result is that of [`attempt_on`].
pub(crate) async fn start_statement(
    database: &Database,
    sql: &str,
) -> JoinHandle<Result<u64, String>> {
    let mut session = database.connect().await;
    let pid = sqlx::query_scalar("select pg_backend_pid()");
    let pid: i32 = pid.fetch_one(&mut session).await.unwrap();

    let sql = sql.to_owned();
    let statement = tokio::spawn(async move { attempt_on(&mut session, &sql).await });
    let is_waiting = format!("select cardinality(pg_blocking_pids({pid})) > 0");
    wait_for_end_or(&statement, database, &is_waiting).await;
    statement
}

/// Starts a command, and returns once it has ended or waits for a lock other than that of a gate.
pub(crate) async fn start_command(scenario: &Scenario, program: Program) -> JoinHandle<Output> {
    let command = tokio::spawn(program.run());
    let is_waiting = format!(
        "select exists (
             select from pg_locks join pg_stat_activity using (pid)
             where application_name = 'inboxd' and not granted and objid is distinct from {KEY})"
    );
    wait_for_end_or(&command, &scenario.admin, &is_waiting).await;
    command
}

async fn wait_for_end_or<T>(task: &JoinHandle<T>, database: &Database, condition: &str) {
    eventually(condition, async || {
        (task.is_finished() || database.value(condition).await).then_some(())
    })
    .await;
}
