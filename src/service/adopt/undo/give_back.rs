//! The last step of an undo: the inbox's only partition takes its name, and becomes the table that
//! it was before the adoption. Inserts wait for one short lock.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::pin::RESUME;
use crate::service::{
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
    /// These are skipped with a warning if a migration has removed their object.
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
        let mut all = statements(&self.required);
        for statement in &self.optional {
            all.push(sql!(
                "begin execute {statement};
exception when duplicate_object or duplicate_table then
  when syntax_error_or_access_rule_violation or invalid_schema_name then
    raise warning 'skipped %: %', {statement}, sqlerrm;
end",
                statement
            ));
        }
        all
    }
}

/// The part of `sql/catalog/original.sql` that a migration may have given the inbox itself.
#[derive(Deserialize)]
struct Migrated {
    statements: Vec<String>,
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

/// Puts the pinned day in the place of the inbox, in one transaction that also writes `event`.
pub(super) async fn replace_inbox(
    session: &mut Session,
    inbox: &Inbox,
    lock_timeout: Duration,
    event: Sql,
) -> Result<()> {
    let parent = &inbox.parent;
    let name = inbox.name();
    let day = match &parent.partitions[..] {
        [day] if inbox.is_pinned() => day,
        _ => {
            let message = format!("{name} has changed during the undo");
            return Err(Error::refused(message, RESUME));
        }
    };

    let source = Source::read(session, parent).await?;
    let definitions = Definitions::read(session, parent).await?;
    let mut ending = Ending::read(session, parent).await?;
    let migrated: Migrated = session
        .describe(sql_file!("catalog/original"), parent)
        .await?;
    // These come last, because a migration's comments and statistics replace the original ones.
    ending.optional.extend(migrated.statements);

    let condition = keep_while::function(&inbox.object_names(), &inbox.stored);
    let drop_condition = sql!("drop function if exists {condition}", condition);
    let before = vec![inboxes::delete(name), drop_condition, event];
    let mut locked = swap(parent, day, &definitions);
    locked.extend(ending.statements());

    let title = format!("make {name} an ordinary table");
    let mut step = AdoptionStep::exclusive(title, parent, lock_timeout, before, locked);
    for membership in &source.memberships {
        step.script.as_login.push(membership.add(name));
    }
    match step.apply(session, parent).await {
        // The server's hint for a table that others depend on is `drop … cascade`.
        Err(error) if matches!(error.kind, ErrorKind::Refused | ErrorKind::Database) => {
            Err(error.with_hint(RESUME))
        }
        result => result,
    }
}

/// Drops the guard's functions, sequence and filters, once no inbox uses them.
///
/// This has a transaction of its own. After a rollback to a savepoint, a consumer keeps its lock on
/// the sequence but not on the table, so a wait for it with the table locked would deadlock.
pub(super) async fn drop_guard(session: &mut Session, table: &Parent) {
    let drop = sql!(sql_file!("adopt/drop_guard"), name = Sql::json(&table.name));
    if let Err(error) = session.execute_as(&table.owner, vec![drop]).await {
        let cause = error.detail.unwrap_or(error.message);
        tracing::warn!("the unused guard could not be dropped: {cause}. Run the undo again later");
    }
}

/// The statements that drop the parent, and give its name and its properties to the day.
fn swap(parent: &Parent, day: &Relation, definitions: &Definitions) -> Vec<Sql> {
    let table = &parent.name;
    let in_transit = table.sibling(IN_TRANSIT);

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

    if day.replica_identity == ReplicaIdentity::Full {
        locked.push(alter::replica_identity(table, parent.replica_identity));
    }
    locked.extend(statements(&definitions.properties));
    locked
}
