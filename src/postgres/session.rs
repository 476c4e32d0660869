//! Database sessions of our own: the same settings everywhere, whatever the role or the database prescribes.

use std::time::Duration;

use sqlx::{ConnectOptions, Connection, PgConnection, postgres::PgConnectOptions};

use super::error::{Attempt, DbError};

/// Longer than most business transactions, shorter than anybody would notice.
const LOCK_TIMEOUT: &str = "2s";
const STATEMENT_TIMEOUT: &str = "30s";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connection options with which sessions behave the same everywhere.
///
/// The settings travel in the first packet, where they outrank those of the role and of the database.
pub(crate) fn session_options(options: &PgConnectOptions) -> PgConnectOptions {
    options
        .clone()
        .application_name("inboxd")
        .options([
            ("search_path", "pg_catalog,pg_temp"),
            ("lock_timeout", LOCK_TIMEOUT),
            ("statement_timeout", STATEMENT_TIMEOUT),
            ("idle_in_transaction_session_timeout", "60s"),
            ("default_transaction_isolation", "read committed"),
            ("client_min_messages", "warning"),
            // A policy that hides rows from the filter would let duplicates through: make it an error.
            ("row_security", "off"),
            ("default_tablespace", ""),
            ("jit", "off"),
            // The locks of a process that vanished are free after a minute.
            ("tcp_keepalives_idle", "30"),
            ("tcp_keepalives_interval", "10"),
            ("tcp_keepalives_count", "3"),
        ])
        // The observer inserts into each inbox with a statement of its own. Preparing it again costs more than the insert.
        .statement_cache_capacity(1_000)
        .disable_statement_logging()
}

/// Opens a session.
///
/// # Errors
/// If the server does not accept it within ten seconds, or if a pooler such as pgbouncer is in between.
pub(crate) async fn connect(options: &PgConnectOptions) -> Result<PgConnection, DbError> {
    let place = || format!("connect to {}", describe(options));
    let options = session_options(options);
    let mut connection =
        tokio::time::timeout(CONNECT_TIMEOUT, PgConnection::connect_with(&options))
            .await
            .unwrap_or_else(|_| {
                Err(sqlx::Error::Io(std::io::Error::other(
                    "no answer within 10 s",
                )))
            })
            .attempt(place)?;
    let path: String = sqlx::query_scalar("select current_setting('search_path')")
        .persistent(false)
        .fetch_one(&mut connection)
        .await
        .attempt(place)?;
    if path != "pg_catalog,pg_temp" {
        return Err(DbError::found(
            place(),
            "the session's settings were not applied",
            "Connect to PostgreSQL directly, not through a pooler",
        ));
    }
    Ok(connection)
}

/// Where the options lead, without a password.
pub(crate) fn describe(options: &PgConnectOptions) -> String {
    let host = options.get_socket().map_or_else(
        || options.get_host().to_owned(),
        |socket| socket.display().to_string(),
    );
    let database = options
        .get_database()
        .unwrap_or_else(|| options.get_username());
    format!("database {database} at {host}:{}", options.get_port())
}
