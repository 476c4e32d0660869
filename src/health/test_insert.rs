//! The test insert, which shows whether an insert gets its locks and its rights. It has no row.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::{
    inbox::QualifiedName,
    maintenance::Observation,
    postgres::{DbError, ErrorKind, Role, Script, Session, blockers, sql},
};

/// No test begins after this time. If many inboxes are locked, the first ones prove it.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// Tests each inbox, and returns the errors.
pub(super) async fn test_inserts(
    session: &mut Session,
    observation: &Observation,
) -> Result<HashMap<QualifiedName, DbError>, DbError> {
    let start = Instant::now();
    let mut errors = HashMap::new();
    for inbox in &observation.inboxes {
        let (table, login) = (&inbox.table, &session.backend.login);
        // An insert runs the owner's triggers, which have no place in a superuser's session.
        if login.is_superuser && login.name != table.owner.name || start.elapsed() > TIME_LIMIT {
            continue;
        }
        let insert = sql!(
            "insert into {table} ({column}) select null where false",
            table = table.name,
            column = table.range_column,
        );
        match session
            .execute(&Script::transaction(
                Role::owner_or_login(&table.owner),
                vec![insert],
            ))
            .await
        {
            Ok(()) => {}
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            Err(error) => {
                errors.insert(
                    table.name.clone(),
                    blockers::explain(session, table, error).await,
                );
            }
        }
    }
    Ok(errors)
}
