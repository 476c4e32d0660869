//! Reads facts from PostgreSQL's catalog: one query for all inboxes.

use crate::{
    inbox::QualifiedName,
    inspect::{Candidates, Parent, Publication},
    postgres::{
        DbError, ErrorKind, Role, Session, Sql, citus, script::STATEMENT_TIMEOUT, sql, sql_file,
    },
};

/// The argument of `pg_has_role` that stands for `set role`.
pub(crate) const SET_ROLE_PRIVILEGE: &str =
    "case when current_setting('server_version_num')::int < 160000 then 'member' else 'set' end";

/// The marked tables, and those with these names.
pub(crate) async fn tables(
    session: &mut Session,
    names: &[QualifiedName],
) -> Result<Candidates, DbError> {
    let mut candidates = read(session, names, true).await?;
    for table in &mut candidates.tables {
        // The server prints a function as it is now, but its comment as it was when the query
        // began. A difference between them is real only if no run has changed the state since.
        while table.has_other_day_function()
            && let Some(again) = find_table(session, &table.name).await?
            && again.guard_state() != table.guard_state()
        {
            *table = again;
        }
    }
    Ok(candidates)
}

/// A text that stays the same as long as [`tables`] would return the same.
pub(crate) async fn version(
    session: &mut Session,
    names: &[QualifiedName],
) -> Result<String, DbError> {
    let query = sql!(
        sql_file!("catalog/version"),
        names = Vec::from_iter(names.iter().map(|name| &name.name)),
        locked = sql!(sql_file!("catalog/locked")),
        sequences = sql!(sql_file!("catalog/sequences")),
    );
    let query = sql!(
        "execute {statement}",
        statement = session.prepare(query).await?
    );
    session
        .fetch_json(&Role::Login, query, STATEMENT_TIMEOUT)
        .await
}

pub(crate) async fn find_table(
    session: &mut Session,
    name: &QualifiedName,
) -> Result<Option<Parent>, DbError> {
    Ok(read(session, std::slice::from_ref(name), false)
        .await?
        .tables
        .pop())
}

pub(crate) async fn table(session: &mut Session, name: &QualifiedName) -> Result<Parent, DbError> {
    let missing = || DbError::new(ErrorKind::Refused, format!("there is no table {name}"));
    find_table(session, name).await?.ok_or_else(missing)
}

async fn read(
    session: &mut Session,
    names: &[QualifiedName],
    with_marked: bool,
) -> Result<Candidates, DbError> {
    let names: Vec<_> = names
        .iter()
        .map(|name| [&name.schema, &name.name])
        .collect();
    // Parsing and planning take three times as long as the execution.
    let query = sql!(
        sql_file!("catalog/tables"),
        names = sql!("$1::json"),
        with_marked = sql!("$2::boolean"),
        locked = sql!(sql_file!("catalog/locked")),
        sequences = sql!(sql_file!("catalog/sequences")),
        roles = sql!(sql_file!("catalog/roles")),
        publications = sql!(sql_file!("catalog/publications")),
        citus = sql!(citus::STATE),
        set_role_privilege = sql!(SET_ROLE_PRIVILEGE),
    );
    let statement = session.prepare(query).await?;
    let query = sql!(
        "set local plan_cache_mode = force_generic_plan;
         execute {statement}({names}, {with_marked})",
        statement,
        names = Sql::json(&names),
        with_marked,
    );
    let mut candidates: Candidates = session
        .fetch_json(&Role::Login, query, STATEMENT_TIMEOUT)
        .await?;
    for table in &mut candidates.tables {
        table.publications = Publication::of_table(&candidates.publications, table);
    }
    Ok(candidates)
}
