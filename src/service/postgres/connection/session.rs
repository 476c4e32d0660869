//! A database session. It sends all statements, except the checks of `deadline.rs` and `pooler.rs`.
//!
//! A whole transaction is sent as one query string, so a lost response or a cancelled task never
//! leaves a transaction open. Every wait has a timeout.

use std::{
    collections::HashMap,
    ops::{Deref, DerefMut},
    sync::Once,
    time::Duration,
};

use chrono::{DateTime, Utc};
use serde::{Deserialize, de::DeserializeOwned};
use sqlx::{AssertSqlSafe, Row};

use super::{
    Heartbeat, WaitLog, citus, deadline::Deadline, endpoint::Endpoint, link::Link, pooler,
    slots::ConnectionSlot, tls,
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Identifier, Owner, Parent},
    postgres::{
        Part, Role, Script, Sql,
        role::{Login, Returns},
        script::{LOCK_TIMEOUT, STATEMENT_TIMEOUT, Scope},
        sql, sql_file,
    },
};

/// Earlier versions cannot detach a partition concurrently.
const OLDEST_POSTGRESQL: u32 = 14;

const NEWEST_TESTED_POSTGRESQL: u32 = 19;

pub(crate) struct Session {
    /// The connection is dropped, leaving `None`, when a statement gets no response.
    connection: Option<Link>,
    endpoint: Endpoint,
    heartbeat: Heartbeat,
    /// The name of each query that is prepared on the server.
    prepared: HashMap<Sql, Identifier>,
    /// `None` for a session that has not waited for a slot, such as that of an API request.
    pub(super) slot: Option<ConnectionSlot>,
    /// Set only while a [`Yielding`] exists.
    yields_to_migrations: bool,
    pub(crate) wait_log: Option<WaitLog>,
    pub(crate) backend: Backend,
}

/// A session whose statements are cancelled when they hold up a migration, or wait for a cursor:
/// see `deadline.rs`. The session returns to its usual behaviour when this is dropped.
pub(crate) struct Yielding<'a>(&'a mut Session);

/// The row of `sql/catalog/session.sql`.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Backend {
    pub(crate) pid: i32,
    connected_at: DateTime<Utc>,
    pub(crate) is_read_only: bool,
    pub(crate) has_citus: bool,
    pub(crate) login: Login,
}

impl Session {
    /// Connects, refuses a pooler in transaction mode, and applies inboxd's session settings.
    pub(super) async fn open(mut endpoint: Endpoint, heartbeat: Heartbeat) -> Result<Self> {
        let mut connection = tls::connect(&mut endpoint).await?;
        require_supported(connection.major_version())?;
        pooler::require_own_backend(&mut connection, &endpoint.options).await?;
        let mut session = Self {
            connection: Some(connection),
            endpoint,
            heartbeat,
            prepared: HashMap::new(),
            slot: None,
            yields_to_migrations: false,
            wait_log: None,
            // A placeholder: reading the real values below needs a session.
            backend: Backend::default(),
        };

        let settings = sql!(
            sql_file!("session/session"),
            STATEMENT_TIMEOUT,
            LOCK_TIMEOUT
        );
        session.send(&settings, STATEMENT_TIMEOUT).await?;

        let backend = sql!(sql_file!("catalog/session"));
        session.backend = session.fetch_one(&Role::Login, backend).await?;
        if session.backend.has_citus {
            session.execute(&citus::keep_schemas_local()).await?;
        }
        Ok(session)
    }

    /// Takes a long slot if one is free. Returns whether the session has one now, and so may scan
    /// or wait for long.
    pub(crate) fn try_long_slot(&mut self) -> bool {
        self.slot.as_mut().is_some_and(ConnectionSlot::try_extend)
    }

    /// Returns this session for scans of whole partitions. Inserts would queue behind a migration
    /// that waits for such a scan.
    pub(crate) fn yielding_to_migrations(&mut self) -> Yielding<'_> {
        self.yields_to_migrations = true;
        Yielding(self)
    }

    /// Disconnects, which frees the session's locks, and gives its slot to the next in line.
    pub(crate) fn close(&mut self) {
        self.connection = None;
        self.slot = None;
    }

    /// Executes the script's parts in order, and stops at the first error. Earlier parts stay
    /// committed.
    pub(crate) async fn execute(&mut self, script: &Script) -> Result<()> {
        for part in &script.parts {
            match part {
                Part::Transaction(statements) => {
                    self.transact(script, statements, Returns::Nothing).await?;
                }
                Part::Standalone(statement) => self.execute_standalone(script, statement).await?,
            }
        }
        Ok(())
    }

    /// Executes a statement outside a transaction. Its settings would last for the session, so they
    /// are reset afterwards, even after an error.
    async fn execute_standalone(&mut self, script: &Script, statement: &Sql) -> Result<()> {
        let settings = script.settings_sql(Scope::Session);
        let usual_settings = Script::new(Role::Login, Vec::new()).settings_sql(Scope::Session);

        self.send(&settings, STATEMENT_TIMEOUT).await?;
        let executed = self.send(statement, script.statement_timeout).await;
        let reset = self.send(&usual_settings, STATEMENT_TIMEOUT).await;
        executed.and(reset)?;
        Ok(())
    }

    /// Executes statements in one transaction, as the owner of the objects that they change.
    pub(crate) async fn execute_as(&mut self, owner: &Owner, statements: Vec<Sql>) -> Result<()> {
        self.execute(&Script::transaction(Role::owner(owner), statements))
            .await
    }

    /// Runs a query from `sql/catalog`. These files have no placeholders, so that they run in psql
    /// unchanged. Each input is passed as a setting, such as `inboxd.table`.
    pub(crate) async fn read_catalog<T: DeserializeOwned>(
        &mut self,
        file: &'static str,
        inputs: &[(&str, String)],
    ) -> Result<Vec<T>> {
        let query = sql!(
            "{inputs} select coalesce(json_agg(result), '[]') from ({file}\n) as result",
            inputs = Sql::settings(inputs),
            file = Sql::fixed(file),
        );
        self.fetch_json(&Role::Login, query, STATEMENT_TIMEOUT)
            .await
    }

    /// Runs a query from `sql/catalog` that returns one row about `table`. Fails if there is no
    /// row, which means that the table was dropped.
    pub(crate) async fn describe<T: DeserializeOwned>(
        &mut self,
        file: &'static str,
        table: &Parent,
    ) -> Result<T> {
        let inputs = [("table", table.oid.to_string())];
        let mut rows = self.read_catalog(file, &inputs).await?;
        rows.pop().ok_or_else(|| {
            Error::new(
                ErrorKind::Refused,
                format!("the table {} was dropped", table.name),
            )
        })
    }

    /// Runs a one-row catalog query that takes longer to plan than to execute. The query is
    /// therefore prepared once per session.
    pub(crate) async fn read_prepared<T: DeserializeOwned>(
        &mut self,
        query: Sql,
        inputs: &[(&str, String)],
    ) -> Result<T> {
        let name = self.prepare(query).await?;
        let execute = sql!(
            "{inputs} execute {name}",
            inputs = Sql::settings(inputs),
            name
        );
        self.fetch_json(&Role::Login, execute, STATEMENT_TIMEOUT)
            .await
    }

    /// Prepares a query unless this session already has, and returns its name.
    pub(crate) async fn prepare(&mut self, query: Sql) -> Result<Identifier> {
        if let Some(name) = self.prepared.get(&query) {
            return Ok(name.clone());
        }

        // Use a random name: a pooled backend may still have an earlier client's statements.
        let name = Identifier(format!("inboxd_{:x}", fastrand::u64(..)));
        let prepare = sql!(
            "prepare {name} as select to_json(result) from ({query}\n) as result",
            name,
            query
        );
        self.send(&prepare, STATEMENT_TIMEOUT).await?;
        self.prepared.insert(query, name.clone());
        Ok(name)
    }

    /// Returns the only row of a query, whose columns are the fields of `T`.
    pub(crate) async fn fetch_one<T: DeserializeOwned>(
        &mut self,
        role: &Role,
        query: Sql,
    ) -> Result<T> {
        let query = sql!(
            "with result as ({query}\n) select to_json(result) from result",
            query
        );
        self.fetch_json(role, query, STATEMENT_TIMEOUT).await
    }

    /// Returns the only value of a query. If the query may have no row, `T` must be an `Option`.
    pub(crate) async fn fetch_value<T: DeserializeOwned>(
        &mut self,
        role: &Role,
        query: Sql,
    ) -> Result<T> {
        let query = sql!(
            "with result (value) as ({query}\n) select to_json(value) from result",
            query
        );
        self.fetch_json(role, query, STATEMENT_TIMEOUT).await
    }

    /// Runs a query that returns one JSON value, and parses that value.
    pub(crate) async fn fetch_json<T: DeserializeOwned>(
        &mut self,
        role: &Role,
        query: Sql,
        statement_timeout: Duration,
    ) -> Result<T> {
        // The script has no parts: it only carries the role and the timeouts.
        let script =
            Script::new(role.clone(), Vec::new()).with_timeouts(LOCK_TIMEOUT, statement_timeout);
        let json = self.transact(&script, &[query], Returns::Value).await?;
        serde_json::from_str(json.as_deref().unwrap_or("null"))
            .map_err(|error| Error::bug(format!("a query returned an unexpected result: {error}")))
    }

    /// Runs statements in one transaction, with the role and the timeouts of `script`. Returns the
    /// first column of the last row, if there is one.
    async fn transact(
        &mut self,
        script: &Script,
        statements: &[Sql],
        returns: Returns,
    ) -> Result<Option<String>> {
        let query = self.transaction_sql(script, statements, returns);
        self.send(&query, script.statement_timeout).await
    }

    /// Joins the settings of `script` and the statements into one query string.
    fn transaction_sql(&self, script: &Script, statements: &[Sql], returns: Returns) -> Sql {
        let mut transaction = vec![script.settings_sql(Scope::Transaction)];
        // Only statements without a result can be DDL, which needs the workarounds of `citus.rs`.
        let may_change_shards = self.backend.has_citus && returns == Returns::Nothing;
        if may_change_shards {
            transaction.push(citus::limit_locks_on_workers_sql(script.lock_timeout));
        }
        for statement in statements {
            let statement = if may_change_shards {
                citus::isolate_sql(statement)
            } else {
                statement.clone()
            };
            transaction.push(
                self.backend
                    .login
                    .confine_sql(&script.role, statement, returns),
            );
        }
        transaction.extend(script.ending_sql());
        Sql::join(transaction, ";\n")
    }

    /// Sends one query string, whose statements the server runs as one transaction. Returns the
    /// first column of the last row.
    async fn send(&mut self, query: &Sql, statement_timeout: Duration) -> Result<Option<String>> {
        // Take the connection out, so that it is closed if this future is dropped or times out.
        let Some(mut connection) = self.connection.take() else {
            return Err(Error::new(
                ErrorKind::Unreachable,
                "the connection to the database was lost",
            ));
        };
        let deadline = Deadline {
            endpoint: &self.endpoint,
            pid: self.backend.pid,
            connected_at: self.backend.connected_at,
            heartbeat: &self.heartbeat,
            yields_to_migrations: self.yields_to_migrations,
        };

        let response = connection.fetch_all(AssertSqlSafe(query.to_string()));
        let result = deadline.wait_for(response, statement_timeout).await?;
        // The server has responded, so the connection is usable even if the statement has failed.
        self.connection = Some(connection);

        let rows = result?;
        // A null or a row without columns cannot be decoded, and counts as no value.
        Ok(rows.last().and_then(|row| row.try_get_unchecked(0).ok()))
    }
}

impl Deref for Yielding<'_> {
    type Target = Session;

    fn deref(&self) -> &Session {
        self.0
    }
}

impl DerefMut for Yielding<'_> {
    fn deref_mut(&mut self) -> &mut Session {
        self.0
    }
}

impl Drop for Yielding<'_> {
    fn drop(&mut self) {
        self.0.yields_to_migrations = false;
    }
}

/// Refuses a server that is too old. One that is too new gets a line in the log, once per process.
fn require_supported(major_version: Option<u32>) -> Result<()> {
    static UNTESTED: Once = Once::new();
    match major_version {
        Some(version @ ..OLDEST_POSTGRESQL) => Err(Error::refused(
            format!("the server runs PostgreSQL {version}, which inboxd does not support"),
            format!("Upgrade it to PostgreSQL {OLDEST_POSTGRESQL} or later"),
        )),
        Some(version) if version > NEWEST_TESTED_POSTGRESQL => {
            UNTESTED.call_once(|| {
                tracing::warn!(
                    "the server runs PostgreSQL {version}, but this version of inboxd was tested \
                     only up to PostgreSQL {NEWEST_TESTED_POSTGRESQL}. Look for a newer inboxd"
                );
            });
            Ok(())
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_before_postgresql_14_is_refused() {
        assert!(require_supported(Some(13)).is_err());
        assert!(require_supported(Some(14)).is_ok());
    }

    #[test]
    fn a_server_that_is_newer_than_the_tested_ones_is_accepted_with_one_line_in_the_log() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
        tracing::subscriber::with_default(subscriber.finish(), || {
            for version in [19, 20, 20] {
                assert!(require_supported(Some(version)).is_ok());
            }
        });

        let text = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(text.contains("runs PostgreSQL 20"), "{text}");
    }
}
