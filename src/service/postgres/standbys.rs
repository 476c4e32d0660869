//! Finds out whether the standbys have an old snapshot, as they do during a dump.
//!
//! A standby with `hot_standby_feedback` reports the oldest transaction that its queries need. Once
//! it has passed a new transaction id, no query from before that id is left. This needs no
//! privileges. A standby without feedback reports nothing, and counts as idle.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use chrono::{DateTime, Utc};
use tokio::time::{Instant, sleep};

use super::{Database, Role, Session, sql};
use crate::service::error::Result;

/// An idle standby reports every 10 seconds by default, so both rounds together take up to 20.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Schedules and dumps start in the same second. Only a second round sees a dump that has begun
/// just after the first id was taken.
const ROUNDS: usize = 2;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The result of the last wait on a server. A run holds this lock for as long as it waits.
type LastReport = Arc<tokio::sync::Mutex<Option<Report>>>;

/// The servers by the time of their start. Their address would not do, because all servers behind
/// one pooler have the same.
static SERVERS: Mutex<BTreeMap<DateTime<Utc>, LastReport>> = Mutex::new(BTreeMap::new());

/// The result of a wait for the standbys.
#[derive(Clone, Copy)]
pub(crate) struct Report {
    pub(crate) are_idle: bool,
    /// When the wait ended.
    pub(crate) at: Instant,
}

/// Waits until no standby has an old snapshot, but at most for [`MAX_WAIT`].
///
/// All runs on a server share one wait, and so one connection, which needs no slot. A run that
/// arrives during a wait gets the result of that wait.
pub(crate) async fn wait_until_idle(
    database: &Database,
    server_started_at: DateTime<Utc>,
) -> Result<Report> {
    let asked_at = Instant::now();
    let last_report = last_report_of(server_started_at);
    let mut last_report = database.heartbeat.keep_up_during(last_report.lock()).await;
    if let Some(report) = *last_report
        && report.at >= asked_at
    {
        return Ok(report);
    }

    let mut session = database.connect_without_slot().await?;
    let report = Report {
        are_idle: poll_until_idle(&mut session).await?,
        at: Instant::now(),
    };
    *last_report = Some(report);
    Ok(report)
}

fn last_report_of(server_started_at: DateTime<Utc>) -> LastReport {
    let mut servers = SERVERS.lock().unwrap_or_else(PoisonError::into_inner);
    Arc::clone(servers.entry(server_started_at).or_default())
}

async fn poll_until_idle(session: &mut Session) -> Result<bool> {
    let deadline = Instant::now() + MAX_WAIT;
    for _ in 0..ROUNDS {
        let id = new_transaction_id(session).await?;
        while !have_standbys_passed(session, &id).await? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(true)
}

async fn new_transaction_id(session: &mut Session) -> Result<String> {
    let query = sql!("select pg_current_xact_id()::xid::text");
    session.fetch_value(&Role::Login, query).await
}

/// Whether no standby needs a transaction as old as `id` any more.
///
/// A standby's report is stored in its slot if it has one, and otherwise in its WAL sender. Senders
/// with a database are left out: they serve logical replication, which replays no locks.
async fn have_standbys_passed(session: &mut Session, id: &str) -> Result<bool> {
    let query = sql!(
        "select not exists (
           select from (
             select backend.backend_xmin from pg_stat_get_wal_senders() as sender,
               pg_stat_get_activity(sender.pid) as backend
             where backend.datid is null
             union all
             select xmin from pg_replication_slots where active and slot_type = 'physical'
           ) as report (oldest_needed)
           where age(oldest_needed) >= age({id}::xid)
         )",
        id
    );
    session.fetch_value(&Role::Login, query).await
}
