//! The last step of an undo: the inbox's only partition takes its name, and becomes the table that
//! it was before the adoption. Inserts wait for one short lock.

use std::time::Duration;

use serde::Deserialize;

use super::pin::RESUME;
use crate::service::{
    adopt::{
        facts::{Definitions, Ending, Source, statements},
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

/// The part of `sql/catalog/original.sql` that a migration may have given the inbox itself.
#[derive(Deserialize)]
struct Present {
    statements: Vec<String>,
}

impl Ending {
    fn statements(&self) -> Vec<Sql> {
        let optional = self.optional.iter().map(|statement| {
            sql!(
                "begin execute {statement};
exception when duplicate_object or duplicate_table then
  when syntax_error_or_access_rule_violation or invalid_schema_name then
    raise warning 'skipped %: %', {statement}, sqlerrm;
end",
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
    let mut ending = Ending::read(session, parent).await?;
    // These come last, because a migration's comments and statistics replace the original ones.
    let present: Present = session
        .describe(sql_file!("catalog/original"), parent)
        .await?;
    ending.optional.extend(present.statements);
    let locked = [swap(parent, day, &definitions), ending.statements()].concat();
    let title = format!("make {name} an ordinary table");
    let condition = keep_while::function(&inbox.object_names(), &inbox.stored);
    let drop_condition = sql!("drop function if exists {condition}", condition);
    let before = vec![inboxes::delete(name), drop_condition, event];
    let mut step = AdoptionStep::exclusive(title, parent, lock_timeout, before, locked);
    let memberships = Source::read(session, parent).await?.memberships;
    step.script.as_login = memberships.iter().map(|one| one.add(name)).collect();
    step.apply(session, parent)
        .await
        .map_err(|error| match error.kind {
            // The server's hint for a table that others depend on is `drop … cascade`.
            ErrorKind::Refused | ErrorKind::Database => error.with_hint(RESUME),
            _ => error,
        })
}

/// This has a transaction of its own. After a rollback to a savepoint, a consumer keeps its lock on
/// the sequence but not on the table, so a wait for it with the table locked would deadlock.
pub(super) async fn drop_guard(session: &mut Session, table: &Parent) {
    let drop = sql!(sql_file!("adopt/drop_guard"), name = Sql::json(&table.name));
    if let Err(error) = session.execute_as(&table.owner, vec![drop]).await {
        let cause = error.detail.unwrap_or(error.message);
        tracing::warn!("the unused guard could not be dropped: {cause}. Run the undo again later");
    }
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
