//! The test insert, which shows whether an inbox takes messages. It adds no row.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::{
    inbox::{QualifiedName, Relation},
    maintenance::Observation,
    postgres::{DbError, ErrorKind, Role, Script, Session, blockers, messages},
};

/// No test begins after this time. If many inboxes are locked, the first ones prove it.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// Tests each inbox that has a partition for this moment, and returns the errors.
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
        // Without a key the row would be inserted again each time.
        let with_key = table
            .partitions
            .iter()
            .filter(|partition| partition.has_key);
        let today = with_key
            .filter_map(Relation::range)
            .find(|day| day.contains(observation.now));
        let Some(today) = today else { continue };
        let insert = messages::insert_own_row(&table.name, inbox.partition_by, today);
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
