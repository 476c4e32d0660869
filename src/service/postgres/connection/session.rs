//! A database session. It sends all statements, except the checks of `deadline.rs` and `pooler.rs`.
//!
//! A whole transaction is sent as one query string, so a lost response or a cancelled task never
//! leaves a transaction open. Every wait has a timeout.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chrono::{DateTime, Utc};
use serde::{Deserialize, de::DeserializeOwned};
use sqlx::{
    AssertSqlSafe, ConnectOptions, PgConnection, Row,
    postgres::{PgConnectOptions, PgSslMode},
};

use super::{Heartbeat, deadline::Deadline, pooler};
use crate::service::{
    error::{Error, ErrorKind, Result, may_be_due_to_tls},
    inbox::Identifier,
    inspect::{Owner, Parent},
    postgres::{
        Part, Role, Script, Sql, citus,
        role::Login,
        script::{LOCK_TIMEOUT, STATEMENT_TIMEOUT},
        sql, sql_file,
    },
};

pub(crate) struct Session {
    /// The connection is dropped, leaving `None`, when a statement gets no response.
    connection: Option<PgConnection>,
    options: PgConnectOptions,
    heartbeat: Heartbeat,
    prepared: HashMap<Sql, Identifier>,
    /// Has a second owner while the session has its turn to scan.
    pub(super) scans: Arc<()>,
    pub(crate) backend: Backend,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Backend {
    pid: i32,
    connected_at: DateTime<Utc>,
    pub(crate) is_read_only: bool,
    pub(crate) has_citus: bool,
    pub(crate) login: Login,
}

impl Session {
    pub(crate) async fn open(mut options: PgConnectOptions, heartbeat: Heartbeat) -> Result<Self> {
        let mut connection = match options.connect().await {
            Err(error)
                if matches!(options.get_ssl_mode(), PgSslMode::Prefer)
                    && may_be_due_to_tls(&error) =>
            {
                options = options.ssl_mode(PgSslMode::Disable);
                options.connect().await.map_err(|_| error)?
            }
            result => result?,
        };
        pooler::require_own_backend(&mut connection, &options).await?;
        let mut session = Self {
            connection: Some(connection),
            options,
            heartbeat,
            prepared: HashMap::new(),
            scans: Arc::default(),
            backend: Backend::default(),
        };
        let settings = sql!(
            sql_file!("session/session"),
            STATEMENT_TIMEOUT,
            LOCK_TIMEOUT
        );
        session.send(vec![settings], STATEMENT_TIMEOUT).await?;
        let backend = sql!(sql_file!("catalog/session"));
        session.backend = session.fetch_one(&Role::Login, backend).await?;
        if session.backend.has_citus {
            citus::prepare(&mut session).await?;
        }
        Ok(session)
    }

    pub(super) fn server(&self) -> String {
        let (options, socket) = (&self.options, self.options.get_socket());
        format!("{}:{} {socket:?}", options.get_host(), options.get_port())
    }

    pub(crate) async fn execute(&mut self, script: &Script) -> Result<()> {
        for part in &script.parts {
            match part {
                Part::Transaction(statements) => {
                    self.transact(script, statements, false).await?;
                }
                Part::Standalone(statement) => {
                    self.send(script.settings("session"), STATEMENT_TIMEOUT)
                        .await?;
                    let result = self
                        .send(vec![statement.clone()], script.statement_timeout)
                        .await;
                    let usual = Script::new(Role::Login, Vec::new()).settings("session");
                    result.and(self.send(usual, STATEMENT_TIMEOUT).await)?;
                }
            }
        }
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

    /// Runs a query from `sql/catalog` that returns one row about `table`.
    pub(crate) async fn describe<T: DeserializeOwned>(
        &mut self,
        file: &'static str,
        table: &Parent,
    ) -> Result<T> {
        let row = self
            .read_catalog(file, &[("table", table.oid.to_string())])
            .await?
            .pop();
        row.ok_or_else(|| Error::new(ErrorKind::Refused, format!("{} was dropped", table.name)))
    }

    /// Runs a one-row catalog query that takes longer to plan than to execute. The query is
    /// therefore prepared once per session.
    pub(crate) async fn read_prepared<T: DeserializeOwned>(
        &mut self,
        query: Sql,
        inputs: &[(&str, String)],
    ) -> Result<T> {
        // Use a random name: a pooled backend may still have an earlier client's statements.
        let new_name = || Identifier(format!("inboxd_{:x}", fastrand::u64(..)));
        let known = self.prepared.get(&query).cloned();
        let name = known.clone().unwrap_or_else(new_name);
        if known.is_none() {
            let prepare = sql!(
                "prepare {name} as select to_json(result) from ({query}\n) as result",
                name,
                query
            );
            self.send(vec![prepare], STATEMENT_TIMEOUT).await?;
            self.prepared.insert(query, name.clone());
        }
        let execute = sql!(
            "{inputs} execute {name}",
            inputs = Sql::settings(inputs),
            name
        );
        self.fetch_json(&Role::Login, execute, STATEMENT_TIMEOUT)
            .await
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

    /// Returns the only value of a query, or a null if it has no row.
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

    pub(crate) async fn fetch_json<T: DeserializeOwned>(
        &mut self,
        role: &Role,
        query: Sql,
        statement_timeout: Duration,
    ) -> Result<T> {
        let script =
            Script::new(role.clone(), Vec::new()).with_timeouts(LOCK_TIMEOUT, statement_timeout);
        let json = self.transact(&script, &[query], true).await?;
        serde_json::from_str(json.as_deref().unwrap_or("null"))
            .map_err(|error| Error::bug(format!("unexpected result: {error}")))
    }

    async fn transact(
        &mut self,
        script: &Script,
        statements: &[Sql],
        is_query: bool,
    ) -> Result<Option<String>> {
        let (mut message, login) = (script.settings("local"), &self.backend.login);
        for statement in statements {
            let isolated = (self.backend.has_citus && !is_query).then(|| citus::isolate(statement));
            let statement = isolated.as_ref().unwrap_or(statement);
            message.push(login.confine(&script.role, statement, is_query));
        }
        message.extend(script.ending());
        self.send(message, script.statement_timeout).await
    }

    /// Sends statements as one query string, which the server runs as one transaction. Returns the
    /// first column of the last row.
    async fn send(&mut self, statements: Vec<Sql>, timeout: Duration) -> Result<Option<String>> {
        let lost = || Error::new(ErrorKind::Unreachable, "the connection was lost");
        let mut connection = self.connection.take().ok_or_else(lost)?;
        let text = Sql::join(statements, ";\n").to_string();
        let deadline = Deadline {
            options: &self.options,
            pid: self.backend.pid,
            connected_at: self.backend.connected_at,
            heartbeat: &self.heartbeat,
            yields: Arc::strong_count(&self.scans) > 1,
        };
        let answer = sqlx::raw_sql(AssertSqlSafe(text)).fetch_all(&mut connection);
        let rows = deadline.wait_for(answer, timeout).await?;
        self.connection = Some(connection);
        Ok(rows?.last().and_then(|row| row.try_get_unchecked(0).ok()))
    }
}
