//! Creates the control schema and the inboxes' tables. Each function does nothing if its work is done already.

use std::borrow::Cow;

use sqlx::{
    AssertSqlSafe, PgConnection, SqlSafeStr,
    migrate::{Migration, MigrationType, Migrator},
};

use super::error::{Attempt, DbError};
use crate::inbox::{PartitionBy, Policy, TableName, quote};

/// Creates the control schema, or brings it up to date.
///
/// # Errors
/// If a statement fails, or if a newer version of inboxd has been here.
pub(crate) async fn migrate(connection: &mut PgConnection) -> Result<(), DbError> {
    let attempt = || "create the control schema".to_owned();
    // `if not exists` still wants the privilege to create schemas.
    let exists: bool =
        sqlx::query_scalar("select exists (select from pg_namespace where nspname = 'inboxd')")
            .fetch_one(&mut *connection)
            .await
            .attempt(attempt)?;
    if !exists {
        sqlx::raw_sql("create schema inboxd")
            .execute(&mut *connection)
            .await
            .attempt(attempt)?;
    }
    let mut migrator = Migrator::with_migrations(vec![Migration::new(
        1,
        Cow::Borrowed("control schema"),
        MigrationType::Simple,
        include_str!("../../migrations/0001_control_schema.sql").into_sql_str(),
        false,
    )]);
    migrator.dangerous_set_table_name("inboxd.migrations");
    migrator
        .run_direct(None, connection, false)
        .await
        .map_err(|error| {
            DbError::found(
                attempt(),
                error.to_string(),
                "Use the newest version of inboxd",
            )
        })
}

/// Creates an inbox's table without partitions, or checks that the existing table fits. Consumer roles may insert afterwards.
///
/// # Errors
/// If the existing table cannot be an inbox: the error says why and what to do.
pub(crate) async fn create_inbox(
    connection: &mut PgConnection,
    policy: &Policy,
) -> Result<(), DbError> {
    let attempt = || format!("create {}", policy.table);
    let exists: bool = sqlx::query_scalar("select to_regclass($1) is not null")
        .bind(policy.table.to_string())
        .fetch_one(&mut *connection)
        .await
        .attempt(attempt)?;
    if exists {
        check_fit(connection, policy).await?;
    } else {
        for statement in creation(policy) {
            sqlx::raw_sql(AssertSqlSafe(statement))
                .execute(&mut *connection)
                .await
                .attempt(attempt)?;
        }
    }
    for role in &policy.consumer_roles {
        grant_insert(connection, &policy.table, role)
            .await
            .attempt(|| format!("let {role} insert into {}", policy.table))?;
    }
    Ok(())
}

async fn grant_insert(
    connection: &mut PgConnection,
    inbox: &TableName,
    role: &str,
) -> Result<(), sqlx::Error> {
    // Everybody may use the schema public, and inboxd may not grant that if it does not own the schema.
    let needs_schema: bool = sqlx::query_scalar("select not has_schema_privilege($1, $2, 'usage')")
        .bind(role)
        .bind(inbox.schema())
        .fetch_one(&mut *connection)
        .await?;
    let (schema, role) = (quote(inbox.schema()), quote(role));
    let mut grants = format!("grant insert, select on {inbox} to {role}");
    if needs_schema {
        grants += &format!("; grant usage on schema {schema} to {role}");
    }
    sqlx::raw_sql(AssertSqlSafe(grants))
        .execute(connection)
        .await?;
    Ok(())
}

fn creation(policy: &Policy) -> Vec<String> {
    let inbox = policy.table.to_string();
    let table = include_str!("../../sql/inbox.sql")
        .replace("{inbox}", &inbox)
        .replace("{partition_by}", policy.partition_by.column());
    let mut statements = vec![table];
    if policy.partition_by == PartitionBy::MessageId {
        statements.push(format!("alter table {inbox} add primary key (message_id)"));
    }
    statements
}

async fn check_fit(connection: &mut PgConnection, policy: &Policy) -> Result<(), DbError> {
    let misfit: Option<(String, String)> = sqlx::query_as(include_str!("../../sql/fit.sql"))
        .bind(policy.table.to_string())
        .bind(policy.partition_by.column())
        .fetch_optional(connection)
        .await
        .attempt(|| format!("look at {}", policy.table))?;
    match misfit {
        None => Ok(()),
        Some((reason, remedy)) => Err(DbError::found(
            format!("{} exists but cannot be an inbox", policy.table),
            reason,
            remedy,
        )),
    }
}
