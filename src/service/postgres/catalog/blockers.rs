//! Finds the transactions that block a maintenance step or inserts.
//!
//! A transaction is named only if it has lasted for much of the wait. Busy consumers always have
//! short ones open, and those are not the cause.

use std::{fmt, time::Duration};

use chrono::{DateTime, Utc};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::clock;
use crate::service::{
    error::{Error, Result},
    format,
    inbox::{Parent, QualifiedName},
    postgres::{Role, Session, Sql, ddl::lock_limits::LockMode, sql, sql_file},
};

/// A transaction that stays open this long counts as long. None is watched for longer.
const LONG_LOCK: Duration = Duration::from_secs(1);

/// The modes of a table lock that conflict with an insert.
const STRONG_MODES: [&str; 4] = [
    "ShareLock",
    "ShareRowExclusiveLock",
    "ExclusiveLock",
    "AccessExclusiveLock",
];

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_NAMED: usize = 3;

/// The remedy for anything that a prepared transaction blocks.
pub(crate) const END_PREPARED: &str = "End the prepared transaction with `commit prepared` or \
    `rollback prepared`. Its coordinator, such as the application's transaction manager, should \
    decide which, because other databases may have committed their part of it.";

/// The kinds of transaction that can block a statement.
#[derive(Clone, Copy)]
pub(crate) enum WaitsFor {
    /// Any transaction that reads or writes the inbox.
    Users,
    /// Transactions that change the rows or the definition of the inbox.
    Writers,
    /// The inbox's users and every older snapshot. `detach … finalize` and index builds await both.
    Snapshots,
}

/// What a command is waiting for.
#[derive(Clone, Copy)]
pub(crate) enum Awaited<'a> {
    /// The lock for which the session with this pid is queued.
    LockOfSession(i32),
    /// One of inboxd's advisory locks.
    AdvisoryLock(i64),
    /// The release of all locks on the relations with these oids.
    LocksOn(&'a [u32]),
    /// The end of the long transactions that use a table.
    Transactions(&'a Parent, WaitsFor),
    /// The end of a vacuum or an index build on a table.
    Maintenance(&'a Parent),
}

/// Another transaction's lock. Details of other roles' sessions need `pg_read_all_stats`.
#[derive(Clone, Default, Deserialize)]
pub(crate) struct Blocker {
    pub(crate) id: String,
    pub(crate) pid: Option<i32>,
    application: Option<String>,
    role: Option<String>,
    state: Option<String>,
    /// The name of a prepared transaction.
    gid: Option<String>,
    since: Option<DateTime<Utc>>,
    mode: String,
    table_oid: Option<u32>,
    is_autovacuum: bool,
    /// Whether the table is so old that an autovacuum of it runs against wraparound.
    is_freeze_due: bool,
}

/// Returns the first few sessions that a command is waiting for, the oldest first.
pub(crate) async fn find(session: &mut Session, awaited: Awaited<'_>) -> Result<Vec<Blocker>> {
    let mut blockers = match awaited {
        Awaited::LockOfSession(pid) => {
            // A prepared transaction has no pid, and is listed as 0.
            let condition = sql!(
                "coalesce(pid, 0) in (select unnest(pg_blocking_pids({pid})))",
                pid
            );
            read_locks(session, &condition).await?
        }
        Awaited::AdvisoryLock(key) => {
            read_locks(session, &sql!("granted and advisory_key = {key}", key)).await?
        }
        Awaited::LocksOn(oids) => {
            let condition = sql!("granted and table_oid in ({oids})", oids = oids.to_vec());
            read_locks(session, &condition).await?
        }
        Awaited::Transactions(table, waits_for) => {
            let mut found =
                find_statement_blockers(session, table, waits_for, LONG_LOCK * 2).await?;
            found.retain(|blocker| !blocker.yields());
            found
        }
        Awaited::Maintenance(table) => {
            let condition =
                sql!("granted and mode = 'ShareUpdateExclusiveLock' and application <> 'inboxd'");
            let mut found = read_locks(session, &condition).await?;
            found.retain(|blocker| blocker.is_lock_on(table) && !blocker.yields());
            found
        }
    };
    blockers.dedup_by(|a, b| a.id == b.id);
    blockers.truncate(MAX_NAMED);
    Ok(blockers)
}

/// Adds the blocking transactions to the error of a statement that timed out after `waited`.
pub(crate) async fn explain(
    session: &mut Session,
    inbox: &Parent,
    waits_for: WaitsFor,
    waited: Duration,
    error: Error,
) -> Error {
    // The original error matters more than a failure to find its cause.
    let blockers = find_statement_blockers(session, inbox, waits_for, waited)
        .await
        .unwrap_or_default();
    name(&blockers, error)
}

/// Adds the first few of these transactions to an error. If the oldest is a prepared transaction,
/// the hint says how to end it.
pub(crate) fn name(blockers: &[Blocker], mut error: Error) -> Error {
    let mut details: Vec<String> = error.detail.iter().cloned().collect();
    for blocker in blockers.iter().take(MAX_NAMED) {
        let text = blocker.to_string();
        // A step with retries of its own may have named this transaction already.
        if !error.to_string().contains(&text) {
            details.push(text);
        }
    }
    if !details.is_empty() {
        error.detail = Some(details.join("; "));
    }
    if blockers.first().is_some_and(Blocker::is_prepared) {
        return error.with_hint(END_PREPARED);
    }
    error
}

/// Whether [`name`] has blamed this error on a prepared transaction.
pub(crate) fn blames_prepared(error: &Error) -> bool {
    error.hint.as_deref() == Some(END_PREPARED)
}

/// Returns the transactions that were open for at least half of a statement's wait.
async fn find_statement_blockers(
    session: &mut Session,
    inbox: &Parent,
    waits_for: WaitsFor,
    waited: Duration,
) -> Result<Vec<Blocker>> {
    let min_age = waited / 2;
    let condition = is_blocking_sql(inbox, waits_for, min_age);
    let mut blockers = read_locks(session, &condition).await?;
    // There is a row for each lock, but a transaction should be named only once.
    blockers.dedup_by(|a, b| a.id == b.id);
    if blockers.iter().all(|blocker| blocker.since.is_some()) {
        return Ok(blockers);
    }
    // The server hides when another role's transaction began, so watch whether it lasts.
    keep_lasting(session, &condition, blockers, LONG_LOCK.min(min_age)).await
}

/// Returns the condition that a lock can block a statement on the inbox. It leaves out the
/// sessions' transactions that are known to be younger than `min_age`. A prepared transaction has
/// no pid, and counts at any age.
fn is_blocking_sql(inbox: &Parent, waits_for: WaitsFor, min_age: Duration) -> Sql {
    let tables: Vec<String> = inbox
        .related_tables
        .iter()
        .chain([&inbox.name])
        .map(QualifiedName::quoted)
        .collect();
    let refinement = match waits_for {
        WaitsFor::Users => "",
        WaitsFor::Writers => "and mode <> 'AccessShareLock'",
        WaitsFor::Snapshots => "or has_snapshot",
    };
    sql!(
        "(granted and table_oid in (
           select to_regclass(name) from unnest(array[{tables}]) as name
           union all
           select inhrelid from pg_inherits where inhparent = to_regclass({inbox})
           union all
           select unnest(array[{leaves}]::oid[])
         ) {refinement}) and (pid is not null and since > now() - {min_age} * interval '1 ms')
           is not true",
        tables,
        inbox = inbox.name.quoted(),
        leaves = Sql::join(inbox.attachments.iter().map(|leaf| leaf.oid), ", "),
        refinement = Sql::fixed(refinement),
        min_age,
    )
}

/// Returns the transactions that are known to be older than `min_age`, and hold a lock that
/// conflicts with one of `locks`. Autovacuum has no role, and is left out: it yields to a waiter.
pub(crate) async fn find_holders(
    session: &mut Session,
    locks: &[(&QualifiedName, LockMode)],
    min_age: Duration,
) -> Result<Vec<Blocker>> {
    if locks.is_empty() {
        return Ok(Vec::new());
    }

    let conflicts = locks.iter().map(|(table, mode)| {
        let is_held_in_conflict = match mode {
            LockMode::AccessExclusive => "true",
            LockMode::ShareRowExclusive => "mode not in ('AccessShareLock', 'RowShareLock')",
        };
        sql!(
            "table_oid = (
               select pg_class.oid from pg_class
               join pg_namespace on pg_namespace.oid = pg_class.relnamespace
               where pg_namespace.nspname = {schema} and pg_class.relname = {name}
             ) and {is_held_in_conflict}",
            schema = table.schema,
            name = table.name,
            is_held_in_conflict = Sql::fixed(is_held_in_conflict),
        )
    });
    let condition = sql!(
        "granted and mode <> 'SIReadLock' and (role is not null or gid is not null)
         and since < now() - {min_age} * interval '1 ms' and ({conflicts})",
        min_age,
        conflicts = Sql::join(conflicts, " or "),
    );
    let mut holders = read_locks(session, &condition).await?;
    holders.dedup_by(|a, b| a.id == b.id);
    Ok(holders)
}

/// Returns all locks that can block inserts, and at least one lock of each open transaction.
pub(crate) async fn locks_of_all_transactions(session: &mut Session) -> Result<Vec<Blocker>> {
    // Each transaction has an exclusive lock on its own id, unless it is prepared.
    let condition = sql!(
        "mode in ({modes}) or pid is null",
        modes = STRONG_MODES.to_vec()
    );
    read_locks(session, &condition).await
}

/// Watches the blockers for `time`, and returns those whose transactions are still open.
async fn keep_lasting(
    session: &mut Session,
    condition: &Sql,
    mut blockers: Vec<Blocker>,
    time: Duration,
) -> Result<Vec<Blocker>> {
    let start = Instant::now();
    while !blockers.is_empty() && start.elapsed() < time {
        sleep(POLL_INTERVAL).await;
        let present = read_locks(session, condition).await?;
        blockers.retain(|blocker| present.iter().any(|other| other.id == blocker.id));
    }
    Ok(blockers)
}

/// Returns the locks of other transactions that meet `condition`.
async fn read_locks(session: &mut Session, condition: &Sql) -> Result<Vec<Blocker>> {
    let query = sql!(
        "select array(select to_json(lock) from ({locks}) as lock where {condition})",
        locks = sql!(sql_file!("catalog/blockers")),
        condition
    );
    session.fetch_value(&Role::Login, query).await
}

impl Blocker {
    /// Whether the server cancels it when another session waits for its lock.
    fn yields(&self) -> bool {
        self.is_autovacuum && !self.is_freeze_due
    }

    pub(crate) fn is_prepared(&self) -> bool {
        self.gid.is_some()
    }

    fn is_inboxd(&self) -> bool {
        self.application.as_deref() == Some("inboxd")
    }

    /// Identifies the transaction. inboxd keeps its locks across transactions, so its pid counts.
    pub(crate) fn identity(&self) -> String {
        match self.pid {
            Some(pid) if self.is_inboxd() => pid.to_string(),
            Some(_) | None => self.id.clone(),
        }
    }

    /// What the operator of a command that waits for it can do, without the last full stop.
    pub(crate) fn choices(&self) -> String {
        let choices = "You can wait, or press Ctrl-C and repeat the command later";
        match self.pid {
            Some(pid) if self.is_autovacuum => format!(
                "A vacuum against wraparound does not cancel itself, and pg_stat_progress_vacuum \
                 shows its progress. Inserts are not blocked. {choices}. A superuser can cancel \
                 the vacuum with `select pg_cancel_backend({pid})`, but it soon starts again"
            ),
            Some(_) if self.is_inboxd() => choices.into(),
            Some(pid) => format!(
                "{choices}. To end that session and roll back its work, run \
                 `select pg_terminate_backend({pid})`. Never end a session whose wait event is \
                 SyncRep, because a failover could then lose its commit"
            ),
            None => format!("{choices}. {}", END_PREPARED.trim_end_matches('.')),
        }
    }

    /// Whether an insert into the inbox can have to wait for this lock, or behind this request.
    pub(crate) fn blocks_inserts_into(&self, inbox: &Parent) -> bool {
        STRONG_MODES.contains(&self.mode.as_str()) && self.is_lock_on(inbox)
    }

    /// Whether this lock is on the inbox, on one of its partitions, or on an object of its guard.
    fn is_lock_on(&self, inbox: &Parent) -> bool {
        let Some(oid) = self.table_oid else {
            return false;
        };
        let mut relations = inbox.attached().chain(inbox.guard_relations());
        oid == inbox.oid || relations.any(|relation| relation.oid == oid)
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pid {
            Some(pid) if self.is_autovacuum => {
                write!(f, "Session {pid} (autovacuum) has been vacuuming the table")?;
            }
            Some(pid) if self.is_inboxd() => {
                return write!(
                    f,
                    "Session {pid} (inboxd) is busy with a maintenance run or another command"
                );
            }
            Some(pid) => {
                let role = self.role.as_ref().map(|role| format!("role {role}"));
                let known: Vec<&String> = [&self.application, &role, &self.state]
                    .into_iter()
                    .flatten()
                    .filter(|text| !text.is_empty())
                    .collect();
                let known = format::tuple(&known);
                write!(f, "Session {pid} {known} has a transaction open")?;
            }
            None => {
                let gid = self.gid.as_deref().unwrap_or_default();
                write!(
                    f,
                    "The prepared transaction '{gid}' has been waiting for a commit or a rollback"
                )?;
            }
        }
        if let Some(since) = self.since {
            write!(f, " since {}", format::time(since, clock::now()))?;
        }
        Ok(())
    }
}
