//! Creates and upgrades the control schema, and grants the rights on it.
//!
//! Its version is in its comment and not in a table, so a dump without data has the right one.

use serde::Deserialize;
use sqlx::migrate::Migrator;

use super::Store;
use crate::{
    inbox::{Identifier, MARKER, Owner, Table},
    postgres::{
        DbError, ErrorKind, Role, Script, Session, catalog::SET_ROLE_PRIVILEGE, sql, sql_file,
    },
};

static MIGRATIONS: Migrator = sqlx::migrate!();

const TABLES: [&str; 6] = ["events", "inboxes", "leases", "partitions", "pause", "runs"];

#[derive(Deserialize)]
struct ControlSchema {
    owner: Owner,
    version: Option<i64>,
    tables: Vec<String>,
}

impl ControlSchema {
    async fn read(session: &mut Session) -> Result<Option<Self>, DbError> {
        let query = sql!(
            sql_file!("catalog/control_schema"),
            tables = TABLES.to_vec(),
            set_role_privilege = sql!(SET_ROLE_PRIVILEGE),
        );
        let schema: Option<Self> = session.fetch_one(&Role::Login, query).await?;
        if schema
            .as_ref()
            .is_some_and(|schema| schema.version > Some(latest_version()))
        {
            return Err(DbError::refused(
                "a newer inboxd has upgraded this database",
                "Use the newest version",
            ));
        }
        Ok(schema)
    }

    fn is_complete(&self) -> bool {
        self.version == Some(latest_version()) && self.tables.len() == TABLES.len()
    }
}

fn latest_version() -> i64 {
    MIGRATIONS
        .iter()
        .map(|migration| migration.version)
        .max()
        .unwrap_or_default()
}

impl<'a> Store<'a> {
    pub(crate) async fn open(session: &'a mut Session) -> Result<Self, DbError> {
        let message = match ControlSchema::read(session).await? {
            Some(schema) if schema.is_complete() => {
                return Ok(Self {
                    session,
                    role: Role::owner_or_login(&schema.owner),
                });
            }
            Some(_) => "the schema inboxd is incomplete, or that of an older version",
            None => "the schema inboxd does not exist",
        };
        Err(DbError::new(ErrorKind::NotInitialized, message)
            .with_hint("Run `inboxd init` on this database"))
    }

    /// Creates what is missing. A new schema belongs to `owner`, or else to the connected role.
    pub(crate) async fn install(
        session: &'a mut Session,
        owner: Option<&Owner>,
    ) -> Result<Self, DbError> {
        let schema = ControlSchema::read(session).await?;
        if !schema.as_ref().is_some_and(ControlSchema::is_complete) {
            let role = schema
                .as_ref()
                .map(|schema| &schema.owner)
                .or(owner)
                .map_or(Role::Login, Role::owner);
            let result = migrate(session, role, schema.is_none()).await;
            result.map_err(|error| error.context("create the schema inboxd"))?;
        }
        Self::open(session).await
    }

    /// The owner of the control schema, if this session can act as it.
    pub(crate) fn owner(&self) -> Option<Identifier> {
        match &self.role {
            Role::Owner(owner) => Some(owner.clone()),
            Role::Login => None,
        }
    }

    /// Lets the owners of these inboxes use the control schema, and their backup roles read it.
    pub(crate) async fn share_with(&mut self, inboxes: &[&Table]) -> Result<(), DbError> {
        let Some(owner) = self.owner() else {
            return Ok(());
        };
        let mut grants = std::collections::BTreeSet::new();
        for inbox in inboxes {
            grants.insert((
                &inbox.owner.name,
                "select, insert, update, delete",
                "delete",
            ));
            grants.extend(
                inbox
                    .backup_roles()
                    .into_iter()
                    .map(|role| (role, "select", "select")),
            );
        }
        let mut statements = Vec::new();
        for (role, privileges, last_privilege) in
            grants.into_iter().filter(|grant| *grant.0 != owner)
        {
            statements.push(sql!(
                sql_file!("templates/share_control_schema"),
                role,
                role_name = role.0,
                privileges = sql!(privileges),
                last_privilege,
            ));
        }
        self.write(statements).await
    }
}

async fn migrate(session: &mut Session, role: Role, is_new: bool) -> Result<(), DbError> {
    if is_new {
        create_schema(session, &Identifier("inboxd".into()), &role).await?;
    }
    let mut statements: Vec<_> = MIGRATIONS
        .iter()
        .map(|migration| sql!(migration.sql.as_str()))
        .collect();
    let comment = format!("{MARKER}: version {}", latest_version());
    statements.push(sql!("comment on schema inboxd is {comment}", comment));
    statements.push(sql!(sql_file!("templates/close_control_schema"), is_new));
    session
        .execute(&Script::transaction(role, statements))
        .await
}

/// The owner may lack the right to create schemas, and the connected role may not inherit it.
async fn create_schema(
    session: &mut Session,
    schema: &Identifier,
    role: &Role,
) -> Result<(), DbError> {
    let create = sql!("create schema {schema}", schema);
    match (
        session
            .execute(&Script::transaction(role.clone(), vec![create.clone()]))
            .await,
        role,
    ) {
        (Err(error), Role::Owner(owner)) if error.kind == ErrorKind::Refused => {
            let create = sql!("{create} authorization {owner}", create, owner);
            session
                .execute(&Script::transaction(Role::Login, vec![create]))
                .await
        }
        (result, _) => result,
    }
}
