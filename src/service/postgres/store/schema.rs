//! Creates and migrates the control schema, and grants the privileges on it.
//!
//! The schema's version is in its comment, not in a table, so that a schema-only dump keeps it.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::json;
use sqlx::migrate::Migrator;

use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Identifier, Owner, Parent, marker},
    postgres::{
        Session, Sql,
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

const FUNCTIONS: [&str; 2] = ["next_id(regclass)", "register_consumer(regclass, text)"];

#[derive(Deserialize)]
pub(super) struct ControlSchema {
    pub(super) owner: Owner,
    /// Whether inboxd has written the schema's comment.
    is_marked: bool,
    /// The last migration, or `None` if the comment does not name it.
    pub(super) version: Option<i64>,
    tables: Vec<String>,
    functions: BTreeSet<String>,
    has_keys: bool,
}

impl ControlSchema {
    /// Reads the schema, or returns `None` if it does not exist. Fails if it must be left alone.
    pub(super) async fn read(session: &mut Session) -> Result<Option<Self>> {
        let file = sql_file!("catalog/control_schema");
        let schema: Option<Self> = session.read_catalog(file, &[]).await?.pop();
        if let Some(schema) = &schema {
            schema.require_usable()?;
        }
        Ok(schema)
    }

    /// Fails if the schema is of a newer or an incompatible version, or is still being restored.
    fn require_usable(&self) -> Result<()> {
        let is_newer = self
            .version
            .is_some_and(|version| version > latest_version());
        if is_newer {
            return Err(Error::refused(
                "a newer version of inboxd has upgraded this database",
                "Use the newest version of inboxd",
            ));
        }
        // The remedy needs a repair, because a filter in another format would miss duplicates.
        if self.is_marked && self.version.is_none() {
            return Err(Error::refused(
                "the schema inboxd was created by an earlier version of inboxd, and cannot be \
                 upgraded",
                "Stop the earlier version. Then run `drop schema inboxd cascade` and \
                 `inboxd repair`. This deletes inboxd's history, but no messages, policies or \
                 retention holds",
            ));
        }
        // A restore adds the primary keys after the rows. A row of ours could make that fail.
        let is_being_restored = !self.has_keys && TABLES.iter().any(|table| self.has_table(table));
        if is_being_restored {
            let message = "the database is being restored: the tables in the schema inboxd exist, \
                but have no primary keys yet";
            let hint = "Wait for the restore to finish";
            return Err(Error::new(ErrorKind::BeingRestored, message).with_hint(hint));
        }
        Ok(())
    }

    /// Whether no object is missing. All versions have the same tables and columns.
    pub(super) fn is_complete(&self) -> bool {
        TABLES.iter().all(|table| self.has_table(table))
            && FUNCTIONS.iter().all(|name| self.functions.contains(*name))
    }

    fn has_table(&self, table: &str) -> bool {
        self.tables.iter().any(|name| name == table)
    }
}

fn latest_version() -> i64 {
    MIGRATIONS.iter().last().map_or(0, |last| last.version)
}

/// The owner of the control schema, or `None` if the schema does not exist.
pub(crate) async fn owner(session: &mut Session) -> Result<Option<Owner>> {
    let schema = ControlSchema::read(session).await?;
    Ok(schema.map(|schema| schema.owner))
}

/// Creates the schema if it is missing, and runs all migrations as its owner.
pub(super) async fn migrate(session: &mut Session, owner: &Owner) -> Result<()> {
    let name = Identifier("inboxd".into());
    if let Some(create) = schemas::create_sql(session, &name, &owner.name).await? {
        session.execute(&create).await?;
    }

    let mut statements = migrations_sql(0);
    statements.push(sql!(sql_file!("privileges/let_consumers_register")));
    statements.push(grants::revoke_all_on_new_control_tables_sql());

    session
        .execute_as(owner, statements)
        .await
        .map_err(|error| error.context("create the schema inboxd"))
}

/// The migrations that follow `version`, and the comment with the new version. Empty if none does.
pub(super) fn migrations_sql(version: i64) -> Vec<Sql> {
    let due = MIGRATIONS.iter().filter(|file| file.version > version);
    let mut statements: Vec<Sql> = due.map(|file| Sql::fixed(file.sql.as_str())).collect();
    if !statements.is_empty() {
        let comment = marker::encode(&json!({ "version": latest_version() }));
        statements.push(sql!("comment on schema inboxd is {comment}", comment));
    }
    statements
}

/// The migration that converts the rows of version 2, if it is due. It has no DDL.
pub(super) fn conversion_sql(version: i64) -> Vec<Sql> {
    let due = MIGRATIONS.iter().filter(|file| file.version > version);
    due.filter(|file| file.version == 3)
        .map(|file| Sql::fixed(file.sql.as_str()))
        .collect()
}

/// What a role may do in the control schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Read,
    Write,
}

/// Lets the owners of these inboxes use the control schema, their backup roles read it, and
/// every consumer register its name.
pub(super) fn share_sql(owner: &Identifier, inboxes: &[&Parent]) -> Vec<Sql> {
    let mut grants = BTreeSet::new();
    for inbox in inboxes {
        grants.insert((&inbox.owner.name, Access::Write));
        for role in inbox.backup_roles() {
            grants.insert((role, Access::Read));
        }
    }

    let mut statements = vec![sql!(sql_file!("privileges/let_consumers_register"))];
    for (role, access) in grants {
        if role != owner {
            statements.push(grant_access_sql(role, access));
        }
    }
    statements
}

fn grant_access_sql(role: &Identifier, access: Access) -> Sql {
    let privileges: &[&str] = match access {
        Access::Read => &["select"],
        Access::Write => &["select", "insert", "update", "delete"],
    };
    // A role that has the last privilege of the list was already granted all of them.
    let last_privilege = privileges.last();
    sql!(
        sql_file!("privileges/share_control_schema"),
        role,
        role_name = role.as_literal(),
        privileges = Sql::join(privileges.iter().copied().map(Sql::fixed), ", "),
        last_privilege,
    )
}

/// The query for the tables that have pages but no visibility map, from PostgreSQL 19 on.
pub(super) fn select_without_visibility_map_sql() -> Sql {
    sql!(
        "select array(
           select oid::regclass from pg_class
           where current_setting('server_version_num')::int >= 190000
             and relnamespace = 'inboxd'::regnamespace and relname = any (array[{tables}])
             and exists (
               select from unnest(array[oid, reltoastrelid]) as heap
               where pg_relation_size(heap) > 0 and pg_relation_size(heap, 'vm') = 0
             )
         )",
        tables = TABLES.to_vec()
    )
}
