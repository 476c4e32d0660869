//! Builds the unique index of a day again, without blocking inserts.

use super::{DbError, Part, Role, Script, Session, ddl::lock_limits, script::SCAN_TIMEOUT, sql};
use crate::{
    inbox::{Identifier, QualifiedName},
    inspect::Inbox,
};

/// Returns the script that makes the new index the primary key.
///
/// Fails if a message has got a second row meanwhile. Only an operator removes that.
pub(crate) async fn restore_key(
    session: &mut Session,
    inbox: &Inbox,
    day: &QualifiedName,
) -> Result<Option<Script>, DbError> {
    let script = |parts| Script {
        statement_timeout: SCAN_TIMEOUT,
        ..Script::new(Role::owner(&inbox.parent.owner), parts)
    };
    // A longer suffix would cut the date off a long name, and two days would share one name.
    let index = day.with_suffix("key");
    let name = Identifier(index.name.clone());
    let drop = Part::Standalone(sql!("drop index concurrently if exists {index}", index));
    let create = sql!(
        "create unique index concurrently {name} on {day} ({key})",
        name,
        day,
        key = inbox.key.names()
    );
    if let Err(error) = session
        .execute(&script(vec![drop.clone(), Part::Standalone(create)]))
        .await
    {
        // If the unfinished index stays, the next attempt drops it.
        let _ = session.execute(&script(vec![drop])).await;
        return Err(error);
    }
    let facts = inbox.parent.attached().filter(|facts| facts.name == *day);
    let mut indexes = facts.flat_map(|facts| &facts.unique_indexes);
    if inbox.key.is_nullable() || indexes.any(|index| index.is_primary) {
        return Ok(None);
    }
    // Logical replication needs the primary key to publish a move.
    let statements = [
        vec![lock_limits::yield_to_dump(day, inbox.name())],
        lock_limits::lock_briefly(day, "access exclusive"),
        vec![sql!(
            "alter table {day} add primary key using index {name}",
            day,
            name
        )],
    ];
    Ok(Some(script(vec![Part::Transaction(statements.concat())])))
}
