//! One step of an adoption: either inserts notice nothing, or they wait for one short lock.

use std::time::Duration;

use serde::Serialize;

use super::report::Finding;
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::Parent,
    postgres::{
        Part, Role, Script, Session, Sql, WaitsFor, advisory_locks,
        catalog::blockers::{self, Awaited},
        ddl::lock_limits,
        retries, scan_limit, sql,
        waits::{self, LONG_WAIT},
    },
};

/// An online step blocks no insert, so it may wait this long for other transactions. The time for
/// reading the table's rows is added when the step is applied.
const ONLINE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Inserts queue behind a wait for an exclusive lock, so each wait is short and is repeated.
const LOCK_RETRIES: usize = 50;

/// The hint for a step that did not get its lock in any attempt.
const BUSY_HINT: &str = "Try again later, or set a longer --lock-timeout";

#[derive(Serialize)]
pub(crate) struct AdoptionStep {
    pub(crate) title: String,
    /// Whether inserts wait for its lock.
    pub(crate) is_exclusive: bool,
    #[serde(rename = "statements")]
    pub(crate) script: Script,
}

impl AdoptionStep {
    /// A step that blocks no insert, and so may take as long as it needs.
    pub(super) fn online(title: impl Into<String>, table: &Parent, part: Part) -> Self {
        let script = Script::new(Role::owner(&table.owner), vec![part]);
        Self {
            title: title.into(),
            is_exclusive: false,
            script: script.with_timeouts(ONLINE_TIMEOUT, ONLINE_TIMEOUT),
        }
    }

    /// One transaction that runs `before`, and then `locked` under an exclusive lock on the table.
    /// Inserts wait at most `lock_timeout` for it.
    pub(super) fn exclusive(
        title: impl Into<String>,
        parent: &Parent,
        lock_timeout: Duration,
        before: Vec<Sql>,
        locked: Vec<Sql>,
    ) -> Self {
        let table = &parent.name;

        // This waits for a vacuum or an index build, without blocking inserts.
        let mut statements = vec![sql!(
            "lock table {table} in share update exclusive mode",
            table
        )];
        statements.extend(before);
        statements.extend([
            lock_limits::yield_to_dump_sql(table, table),
            // Consumers would wait until the disk and the replicas have answered.
            sql!("set local synchronous_commit = off"),
            // One statement does the work, so this limits how long inserts wait in all.
            sql!("set local statement_timeout = {lock_timeout}", lock_timeout),
            sql!(
                "do $body$ begin
lock table {table} in access exclusive mode;
{locked};
end $body$",
                table,
                locked = Sql::join(locked, ";\n"),
            ),
            // PostgreSQL raises a timeout that fires at the very end of a statement in the next
            // statement. This extra statement receives such a timeout before the commit, so the
            // step is repeated. Without it, the first query after the commit would fail.
            sql!("set local statement_timeout = {lock_timeout}", lock_timeout),
        ]);

        Self {
            is_exclusive: true,
            ..Self::online(title, parent, Part::Transaction(statements))
        }
    }

    /// Executes the step, and puts its title into any error. Only an exclusive step is retried,
    /// because its wait for the lock is short.
    pub(super) async fn apply(&self, session: &mut Session, table: &Parent) -> Result<()> {
        let max_retries = if self.is_exclusive { LOCK_RETRIES } else { 0 };
        let script = self.script_for(session, table).await?;
        let result = retries::execute(session, &script, table, max_retries).await;
        result.map_err(|error| with_busy_hint(error.context(&self.title)))
    }

    /// Like [`Self::apply`], but makes only one attempt.
    pub(super) async fn attempt(&self, session: &mut Session, table: &Parent) -> Result<()> {
        let script = self.script_for(session, table).await?;
        let result = session.execute(&script).await;
        result.map_err(|error| error.context(&self.title))
    }

    /// The script, with enough time to read the table's rows.
    async fn script_for(&self, session: &mut Session, table: &Parent) -> Result<Script> {
        let mut script = self.script.clone();
        let scan = scan_limit::of_table(session, table).await?;
        script.statement_timeout = (script.statement_timeout + scan).min(scan_limit::LONGEST);
        Ok(script)
    }
}

/// Applies an exclusive step that plans itself again for each attempt. See `baseline.rs`.
pub(super) async fn apply_last_step<Step: retries::Attempt>(
    session: &mut Session,
    step: &Step,
    table: &Parent,
) -> Result<Step::Output> {
    let result = retries::while_busy(session, step, table, WaitsFor::Users, LOCK_RETRIES).await;
    result.map_err(with_busy_hint)
}

fn with_busy_hint(error: Error) -> Error {
    if error.kind == ErrorKind::Busy {
        error.with_hint(BUSY_HINT)
    } else {
        error
    }
}

/// Takes the lock that lets one adoption or undo at a time work on a database. This also waits for
/// the last statement of one that was killed.
pub(super) async fn lock_adoptions(session: &mut Session) -> Result<()> {
    advisory_locks::acquire_adoption_lock(session).await?;

    // With this setting, the server ends a long statement soon after this process is killed. An
    // error is ignored, because not every platform has the setting.
    let check = sql!("select set_config('client_connection_check_interval', '5s', false)");
    let _ = session.fetch_value::<String>(&Role::Login, check).await;
    Ok(())
}

/// Warns of a running vacuum or index build, for which an exclusive step would wait.
pub(super) async fn check_maintenance(
    session: &mut Session,
    table: &Parent,
) -> Result<Option<Finding>> {
    let found = blockers::find(session, Awaited::Maintenance(table)).await?;
    Ok(found.first().map(|blocker| {
        Finding::warning(
            "a vacuum against wraparound or other maintenance is running on the table",
            format!("{blocker}. The conversion will wait for it to end, without blocking inserts"),
        )
    }))
}

/// Describes the statement of the session `pid`, such as `35 s, building index: scanning table,
/// 43 %`, and reports whom it waits for. `None` unless the statement has been running for long.
pub(crate) async fn step_progress(session: &mut Session, pid: i32) -> Result<Option<String>> {
    let query = sql!(
        "select concat_ws(', ', round(extract(epoch from now() - activity.query_start)) || ' s',
           coalesce(build.phase, case activity.wait_event_type
             when 'Lock' then 'still waiting' else 'still working' end),
           100 * greatest(build.blocks_done, build.tuples_done)
             / nullif(greatest(build.blocks_total, build.tuples_total), 0) || ' %')
         from pg_stat_activity as activity
         left join pg_stat_progress_create_index as build on build.pid = activity.pid
         where activity.pid = {pid} and activity.state = 'active'
           and activity.query_start < now() - {LONG_WAIT} * interval '1 ms'",
        pid,
        LONG_WAIT
    );
    let progress: Option<String> = session.fetch_value(&Role::Login, query).await?;
    if progress.is_some() {
        waits::report(session, Awaited::LockOfSession(pid)).await;
    }
    Ok(progress)
}
