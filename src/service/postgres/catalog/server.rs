//! Reads the state of the server: its clock, whether it accepts writes, its settings and roles.

use std::cmp::min_by_key;

use chrono::{DateTime, Utc};
use serde::Deserialize;

use crate::clock;
use crate::service::{
    error::{Error, Result},
    inbox::{Day, Identifier, Wraparound},
    postgres::{Role, Session, sql, sql_file},
};

#[derive(Debug, Default, Deserialize)]
pub(crate) struct ServerState {
    pub(crate) now: DateTime<Utc>,
    /// The time on inboxd's own host during the query, to compare with the database's clock.
    #[serde(skip)]
    pub(crate) host_time: DateTime<Utc>,
    pub(crate) started_at: DateTime<Utc>,
    pub(crate) is_read_only: bool,
    /// Whether a standby is connected that replays this server's locks.
    pub(crate) has_standby: bool,
    /// Whether commits need a synchronous standby, and none is connected.
    pub(crate) lacks_standby: bool,
    /// The setting `track_counts`.
    pub(crate) counts_rows: bool,
    /// The number of transactions in this database that were rolled back.
    pub(crate) rollbacks: i64,
    /// The setting `max_locks_per_transaction`.
    pub(crate) locks_per_connection: u64,
    /// The setting `max_connections`.
    pub(crate) connections: u64,
}

/// The row of `sql/catalog/connections.sql`.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Connections {
    pub(crate) allowed: u64,
    pub(crate) used: u64,
    pub(crate) used_by_inboxd: u64,
}

/// Reads how many connections are allowed, and how many are in use.
pub(crate) async fn connections(session: &mut Session) -> Result<Connections> {
    let query = sql!(sql_file!("catalog/connections"));
    session.fetch_one(&Role::Login, query).await
}

/// Returns the pid and the name of each `pg_restore`, and each working `psql`, in this database.
pub(crate) async fn restore_clients(session: &mut Session) -> Result<Vec<(i32, String)>> {
    let query = sql!(sql_file!("catalog/restore_clients"));
    session.fetch_value(&Role::Login, query).await
}

pub(crate) async fn server_state(session: &mut Session) -> Result<ServerState> {
    let query = sql!(
        "select clock_timestamp() as now, pg_postmaster_start_time() as started_at,
           current_setting('transaction_read_only')::boolean as is_read_only,
           exists (
             select from pg_stat_get_wal_senders() as sender,
               pg_stat_get_activity(sender.pid) as backend
             where backend.datid is null
               and backend.application_name not in ('pg_basebackup', 'pg_receivewal')
           ) as has_standby,
           current_setting('synchronous_standby_names') <> ''
             and not exists (select from pg_stat_replication where (sync_priority > 0) is not false)
             as lacks_standby,
           current_setting('track_counts')::boolean as counts_rows,
           (select pg_stat_get_db_xact_rollback(oid) from pg_database
            where datname = current_database()) as rollbacks,
           current_setting('max_locks_per_transaction')::int as locks_per_connection,
           current_setting('max_connections')::int as connections"
    );
    let sent_at = clock::now();
    let mut state: ServerState = session.fetch_one(&Role::Login, query).await?;
    // A suspended host or a jump of both clocks can put much time between the readings.
    state.host_time = min_by_key(sent_at, clock::now(), |time| (*time - state.now).abs());
    Ok(state)
}

/// Measures the rate of transactions since the last checkpoint. `None` if that is too recent, or if
/// the query fails for any reason: a hosted server may not reveal the checkpoint.
pub(crate) async fn recent_wraparound(session: &mut Session) -> Option<Wraparound> {
    let file = sql_file!("catalog/wraparound");
    let mut rows = session.read_catalog(file, &[]).await.ok()?;
    rows.pop()
}

/// Whether the role may create objects in the schema.
pub(crate) async fn may_create_in(
    session: &mut Session,
    role: &Identifier,
    schema: &str,
) -> Result<bool> {
    let query = sql!(
        "select has_schema_privilege({role}, {schema}, 'create')",
        role = role.as_literal(),
        schema
    );
    session.fetch_value(&Role::Login, query).await
}

/// Fails if one of these consumer roles does not exist.
pub(crate) async fn require_roles(session: &mut Session, roles: &[Identifier]) -> Result<()> {
    let names: Vec<&str> = roles.iter().map(Identifier::as_literal).collect();
    let query = sql!(
        "select unnest(array[{names}]::text[]) except select rolname::text from pg_roles",
        names
    );
    let missing: Option<Identifier> = session.fetch_value(&Role::Login, query).await?;
    match missing {
        Some(role) => Err(Error::invalid(format!(
            "consumer_roles: there is no role {role}"
        ))),
        None => Ok(()),
    }
}

/// The current day in UTC, by the database's clock.
pub(crate) async fn today(session: &mut Session) -> Result<Day> {
    let server = server_state(session).await?;
    Ok(Day::containing(server.now))
}
