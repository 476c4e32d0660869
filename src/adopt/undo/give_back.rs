//! The last step of an undo: the inbox's only partition takes its name, and becomes the table that
//! it was before the adoption. Inserts wait for one short lock.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::RESUME;
use crate::{
    adopt::{
        facts::{Definitions, Source, statements},
        step::AdoptionStep,
        switch::{IN_TRANSIT, move_sequences, rename},
    },
    error::{Error, ErrorKind, Result},
    inbox::QualifiedName,
    inspect::{Inbox, Parent, Relation, ReplicaIdentity},
    postgres::{
        Session, Sql,
        ddl::{alter, grants, keep_while, triggers},
        sql, sql_file,
        store::inboxes,
    },
};

/// The result of `sql/catalog/give_back.sql`.
#[derive(Deserialize)]
pub(super) struct Ending {
    required: Vec<String>,
    /// These are skipped if a migration has removed their object, or taken its name.
    optional: Vec<String>,
    /// What `sql/catalog/original.sql` read at the adoption. `None` if `init` created the inbox.
    pub(super) original: Option<Value>,
}

impl Ending {
    pub(super) async fn read(session: &mut Session, inbox: &Parent) -> Result<Self> {
        session
            .describe(sql_file!("catalog/give_back"), inbox)
            .await
    }

    fn statements(&self) -> Vec<Sql> {
        let optional = self.optional.iter().map(|statement| {
            sql!(
                "begin execute {statement};
exception when syntax_error_or_access_rule_violation then end",
                statement
            )
        });
        [statements(&self.required), optional.collect()].concat()
    }
}

/// Undoes an adoption that was interrupted before it replaced the table.
pub(super) fn remove_column(
    table: &Parent,
    function: &QualifiedName,
    lock_timeout: Duration,
) -> AdoptionStep {
    let locked = sql!(
        "alter table {table} drop inbox_day;\ndrop function {function}()",
        table = table.name,
        function
    );
    AdoptionStep::exclusive(
        "remove the column inbox_day",
        table,
        lock_timeout,
        Vec::new(),
        vec![locked],
    )
}

pub(super) async fn replace_inbox(
    session: &mut Session,
    inbox: &Inbox,
    lock_timeout: Duration,
    event: Sql,
) -> Result<()> {
    let (parent, name) = (&inbox.parent, inbox.name());
    let ([day], true) = (&parent.partitions[..], inbox.is_pinned()) else {
        return Err(Error::refused(
            format!("{name} has changed during the undo"),
            RESUME,
        ));
    };
    let definitions = Definitions::read(session, parent).await?;
    let ending = Ending::read(session, parent).await?;
    let locked = [swap(parent, day, &definitions), ending.statements()].concat();
    let title = format!("make {name} an ordinary table");
    let before = vec![inboxes::delete(name), event];
    let mut step = AdoptionStep::exclusive(title, parent, lock_timeout, before, locked);
    let memberships = Source::read(session, parent).await?.memberships;
    step.script.as_login = memberships.iter().map(|one| one.add(name)).collect();
    step.apply(session, parent)
        .await
        .map_err(|error| match error.kind {
            // The server's hint for a table that others depend on is `drop … cascade`.
            ErrorKind::Refused => error.with_hint(RESUME),
            _ => error,
        })?;
    // After a rollback to a savepoint, a consumer keeps its lock on the sequence but not on the
    // table. Waiting for it with the table locked would deadlock.
    let result = session.execute_as(&parent.owner, drop_guard(parent)).await;
    if let Err(error) = result {
        let (schema, cause) = (
            inbox.object_names().prefix.schema,
            error.detail.unwrap_or(error.message),
        );
        tracing::warn!("some unused objects of the guard remain in the schema {schema}: {cause}");
    }
    Ok(())
}

fn swap(parent: &Parent, day: &Relation, definitions: &Definitions) -> Vec<Sql> {
    let (table, in_transit) = (&parent.name, parent.name.sibling(IN_TRANSIT));
    let mut locked = vec![sql!(
        "alter table {table} detach partition {day};
if exists (select from pg_inherits where inhparent = {oid}) then
  raise 'somebody has attached a partition';
end if",
        table,
        day = day.name,
        oid = parent.oid,
    )];
    // The indexes of an adopted table have the same names as those of the inbox.
    locked.extend(statements(&definitions.drop_indexes));
    locked.extend([
        triggers::drop_from(&day.name),
        rename(&day.name, &in_transit),
        move_sequences(table, &in_transit),
        sql!("drop table {table}", table),
        rename(&in_transit, table),
        grants::revoke_all_on_relations(&[table]),
        sql!("alter table {table} drop inbox_day", table),
    ]);
    if matches!(day.replica_identity, ReplicaIdentity::Full) {
        locked.push(alter::replica_identity(table, parent.replica_identity));
    }
    locked.extend(statements(&definitions.properties));
    locked
}

fn drop_guard(table: &Parent) -> Vec<Sql> {
    let Some(guard) = &table.objects else {
        return Vec::new();
    };
    let sequence = guard.names.sequence();
    let condition = table
        .stored_policy()
        .map(|stored| keep_while::function(&guard.names, &stored));
    let functions = Vec::from_iter(guard.names.functions().into_iter().chain(condition));
    let parent = table
        .guard_relations()
        .filter(|found| found.is_partitioned && found.is_marked());
    let filters = table.filters().chain(parent);
    let mut statements =
        Vec::from_iter(filters.map(|filter| sql!("drop table {name}", name = filter.name)));
    statements.push(sql!(
        "drop function if exists {functions};\ndrop sequence if exists {sequence}",
        functions,
        sequence
    ));
    statements
}
