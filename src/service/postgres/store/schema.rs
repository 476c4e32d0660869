//! Creates the control schema, checks its version, and grants the rights on it.
//!
//! The schema's version is in its comment, not in a table, so that a schema-only dump keeps it.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::json;
use sqlx::migrate::Migrator;

use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Identifier, marker},
    inspect::{Owner, Parent},
    postgres::{
        Role, Session, Sql, Store,
        ddl::{grants, schemas},
        sql, sql_file,
    },
};

static MIGRATIONS: Migrator = sqlx::migrate!();

const TABLES: [&str; 8] = [
    "consumers",
    "events",
    "inboxes",
    "partitions",
    "pause",
    "problems",
    "runs",
    "webhooks",
];

#[derive(Deserialize)]
struct ControlSchema {
    owner: Owner,
    /// Whether inboxd has written the schema's comment.
    is_marked: bool,
    /// The last migration, or `None` if the comment does not name it.
    version: Option<i64>,
    tables: Vec<String>,
    has_keys: bool,
}

impl ControlSchema {
    async fn read(session: &mut Session) -> Result<Option<Self>> {
        let file = sql_file!("catalog/control_schema");
        match session.read_catalog::<Self>(file, &[]).await?.pop() {
            Some(schema) if schema.version > Some(latest_version()) => Err(Error::refused(
                "a newer inboxd has upgraded this database",
                "Use the newest version",
            )),
            Some(schema) if schema.is_marked && schema.version.is_none() => Err(Error::refused(
                "an earlier version of inboxd has created the schema inboxd, which cannot be upgraded",
                "Stop that version. Then run `drop schema inboxd cascade` and `inboxd run`. This \
                 deletes the history, but no message, policy or hold",
            )),
            // A restore is in progress. Adding a row or object now would make the rest of it fail.
            Some(schema) if !schema.has_keys && TABLES.iter().any(|table| schema.has(table)) => {
                Err(Error::refused(
                    "the database is being restored: the schema inboxd has no primary keys yet",
                    "Let the restore finish",
                ))
            }
            schema => Ok(schema),
        }
    }

    fn is_complete(&self) -> bool {
        self.version == Some(latest_version()) && TABLES.iter().all(|table| self.has(table))
    }

    fn has(&self, table: &str) -> bool {
        self.tables.iter().any(|name| name == table)
    }
}

fn latest_version() -> i64 {
    MIGRATIONS.iter().last().map_or(0, |last| last.version)
}

impl<'a> Store<'a> {
    pub(crate) async fn open(session: &'a mut Session) -> Result<Self> {
        let message = match ControlSchema::read(session).await? {
            Some(schema) if schema.is_complete() => {
                return Ok(Self {
                    session,
                    role: Role::owner_or_login(&schema.owner),
                });
            }
            Some(_) => "the schema inboxd is incomplete",
            None => "the schema inboxd does not exist",
        };
        Err(Error::new(ErrorKind::NotInitialized, message).with_hint(
            "Run `inboxd init` on this database. To make an inbox of a table that you have, begin \
             with `inboxd adopt --dry-run`",
        ))
    }

    /// Creates or completes the control schema. A new schema belongs to the first inbox's owner.
    pub(crate) async fn install(session: &mut Session, inboxes: &[&Parent]) -> Result<()> {
        match (ControlSchema::read(session).await?, inboxes.first()) {
            (Some(schema), _) if !schema.is_complete() => migrate(session, &schema.owner).await?,
            (None, Some(first)) => migrate(session, &first.owner).await?,
            _ => {}
        }
        Store::open(session).await?.share_with(inboxes).await
    }

    /// The owner of the control schema, if this session can act as it.
    pub(crate) fn owner(&self) -> Option<Identifier> {
        match &self.role {
            Role::Owner(owner) => Some(owner.clone()),
            Role::Login => None,
        }
    }

    /// Lets the owners of these inboxes use the control schema, their backup roles read it, and
    /// their consumer roles register a name.
    pub(crate) async fn share_with(&mut self, inboxes: &[&Parent]) -> Result<()> {
        let Some(owner) = self.owner() else {
            return Ok(());
        };
        let mut grants = BTreeSet::new();
        for inbox in inboxes {
            grants.insert((&inbox.owner.name, "select, insert, update, delete", None));
            for role in inbox.backup_roles() {
                grants.insert((role, "select", None));
            }
            for role in inbox.granted_consumer_roles() {
                grants.insert((role, "select, insert", Some("consumers")));
            }
        }
        let mut statements = Vec::new();
        for (role, privileges, only_table) in
            grants.into_iter().filter(|(role, ..)| **role != owner)
        {
            let table = |name| sql!("inboxd.{name}", name = Sql::fixed(name));
            statements.push(sql!(
                sql_file!("privileges/share_control_schema"),
                role,
                role_name = role.0,
                privileges = Sql::fixed(privileges),
                only_table,
                tables = only_table.map_or(sql!("all tables in schema inboxd"), table),
                last_privilege = privileges.rsplit(' ').next(),
            ));
        }
        self.write(statements).await
    }
}

async fn migrate(session: &mut Session, owner: &Owner) -> Result<()> {
    if let Some(create) =
        schemas::create(session, &Identifier("inboxd".into()), &owner.name).await?
    {
        session.execute(&create).await?;
    }
    let mut statements =
        Vec::from_iter(MIGRATIONS.iter().map(|file| Sql::fixed(file.sql.as_str())));
    let comment = marker::encode(&json!({ "version": latest_version() }));
    statements.push(sql!("comment on schema inboxd is {comment}", comment));
    statements.push(grants::revoke_all_on_new_control_tables());
    let result = session.execute_as(owner, statements).await;
    result.map_err(|error| error.context("create the schema inboxd"))
}
