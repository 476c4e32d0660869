//! A script is a list of transactions and standalone statements, with one role and its timeouts.

use std::{fmt, time::Duration};

use super::{Role, Sql, sql};

/// The timeout for locks that block no inserts. It outlasts most application transactions.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub(crate) struct Script {
    pub(crate) role: Role,
    pub(crate) lock_timeout: Duration,
    pub(crate) statement_timeout: Duration,
    pub(crate) parts: Vec<Part>,
    /// Statements that end each transaction, and that run as the connected role and not as `role`.
    pub(crate) as_login: Vec<Sql>,
}

#[derive(Debug, Clone)]
pub(crate) enum Part {
    Transaction(Vec<Sql>),
    /// A statement that refuses to run in a transaction, such as a concurrent detach.
    Standalone(Sql),
}

/// How long the settings of a script last.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    Transaction,
    Session,
}

impl Script {
    pub(crate) fn new(role: Role, parts: Vec<Part>) -> Self {
        Self {
            role,
            lock_timeout: LOCK_TIMEOUT,
            statement_timeout: STATEMENT_TIMEOUT,
            parts,
            as_login: Vec::new(),
        }
    }

    pub(crate) fn transaction(role: Role, statements: Vec<Sql>) -> Self {
        Self::new(role, vec![Part::Transaction(statements)])
    }

    pub(crate) fn with_timeouts(self, lock_timeout: Duration, statement_timeout: Duration) -> Self {
        Self {
            lock_timeout,
            statement_timeout,
            ..self
        }
    }

    /// The statements that set the timeouts and the role.
    pub(super) fn settings_sql(&self, scope: Scope) -> Sql {
        let scope = match scope {
            Scope::Transaction => sql!("local"),
            Scope::Session => sql!("session"),
        };
        sql!(
            "set {scope} lock_timeout = {lock};\n\
             set {scope} statement_timeout = {statement};\n\
             set {scope} role to {role}",
            scope,
            lock = self.lock_timeout,
            statement = self.statement_timeout,
            role = self.role,
        )
    }

    /// Returns the end of a transaction: back to the login role, and then [`Self::as_login`]. Its
    /// lock timeout is very short, because inserts may be waiting for this transaction by then.
    /// The list is empty if nothing must run as the login role.
    pub(super) fn ending_sql(&self) -> Vec<Sql> {
        if self.as_login.is_empty() {
            return Vec::new();
        }
        let mut statements = vec![sql!(
            "set local role to default; set local lock_timeout = '5ms'"
        )];
        statements.extend_from_slice(&self.as_login);
        statements
    }

    /// Returns the script in a form that an operator can run in `psql`.
    pub(crate) fn statements(&self) -> Vec<Sql> {
        let mut statements = vec![
            sql!("set search_path = pg_catalog, pg_temp"),
            self.settings_sql(Scope::Session),
        ];
        for part in &self.parts {
            match part {
                Part::Transaction(inner) => {
                    statements.push(sql!("begin"));
                    statements.extend_from_slice(inner);
                    statements.extend(self.ending_sql());
                    statements.push(sql!("commit"));
                }
                Part::Standalone(statement) => statements.push(statement.clone()),
            }
        }
        statements.push(sql!("reset role; reset all"));
        statements
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for statement in self.statements() {
            writeln!(f, "{statement};")?;
        }
        Ok(())
    }
}

impl serde::Serialize for Script {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.statements())
    }
}
