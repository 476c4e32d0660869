//! One step of an adoption: either inserts notice nothing, or they wait for one short lock.

use std::time::Duration;

use serde::Serialize;

use crate::{
    inspect::Parent,
    postgres::{Part, Role, Script, Sql, ddl::lock_limits, sql},
};

/// Building an index and reading the old rows can take hours, and block no insert.
const ONLINE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Serialize)]
pub(crate) struct AdoptionStep {
    pub(crate) title: String,
    /// Whether inserts wait for its lock.
    pub(crate) is_exclusive: bool,
    #[serde(rename = "statements")]
    pub(crate) script: Script,
}

impl AdoptionStep {
    pub(super) fn online(title: impl Into<String>, table: &Parent, part: Part) -> Self {
        let script = Script::new(Role::owner(&table.owner), vec![part]);
        Self {
            title: title.into(),
            is_exclusive: false,
            script: script.with_timeouts(ONLINE_TIMEOUT, ONLINE_TIMEOUT),
        }
    }

    /// One transaction, which needs the table for itself only during the `locked` statements.
    pub(super) fn exclusive(
        title: impl Into<String>,
        facts: &Parent,
        timeout: Duration,
        before: Vec<Sql>,
        locked: Vec<Sql>,
    ) -> Self {
        let table = &facts.name;
        // This waits for a vacuum or an index build, without blocking inserts.
        let mut statements = vec![sql!(
            "lock table {table} in share update exclusive mode",
            table
        )];
        statements.extend(before);
        statements.extend([
            lock_limits::yield_to_dump(table, table),
            // Consumers would wait until the disk and the replicas have answered.
            sql!("set local synchronous_commit = off"),
            // One statement follows, so this limits how long inserts wait in all.
            sql!("set local statement_timeout = {timeout}", timeout),
            sql!(
                "do $body$ begin
lock table {table} in access exclusive mode;
{locked};
end $body$",
                table,
                locked = Sql::join(locked, ";\n"),
            ),
        ]);
        Self {
            is_exclusive: true,
            ..Self::online(title, facts, Part::Transaction(statements))
        }
    }
}
