//! `inboxd adopt --undo`: gives the old table back as it was, while it still has all the rows.

use std::time::Duration;

use super::{
    facts::{Definitions, Source, statements},
    step::AdoptionStep,
    switch::{IN_TRANSIT, move_sequences, rename},
};
use crate::{
    error::{Error, Result},
    inbox::Day,
    inspect::{Parent, Relation, ReplicaIdentity},
    postgres::{
        Part, Session, Sql,
        ddl::{alter, grants, keep_while, triggers},
        sql,
        store::inboxes,
    },
};

const UNMANAGE_HINT: &str = "`inboxd unmanage` ends the maintenance of an inbox";

/// The one step that undoes a complete or an interrupted adoption.
pub(super) async fn plan(
    session: &mut Session,
    table: &Parent,
    lock_timeout: Duration,
) -> Result<AdoptionStep> {
    let step = |before, locked| {
        AdoptionStep::exclusive(
            format!("give {} back as it was", table.name),
            table,
            lock_timeout,
            before,
            locked,
        )
    };
    let drop_column = sql!("alter table {table} drop inbox_day", table = table.name);
    if let Some(function) = Source::read(session, table).await?.day_function(table) {
        return Ok(step(
            Vec::new(),
            vec![drop_column, sql!("drop function {function}()", function)],
        ));
    }
    let (old, day) = old_table(table)?;
    if let Some(publication) = table.publications.iter().find(|one| one.names(table)) {
        return Err(Error::refused(
            format!(
                "the publication {} would lose {}",
                publication.name, table.name
            ),
            "Stop the consumers, take the table out of it, undo the adoption, and add it again",
        ));
    }
    // With `> day`, PostgreSQL would read the old table too.
    let check = sql!(
        "if exists (select from {table} where inbox_day >= {day} + 1) then
  raise 'it is too late: later days have rows' using hint = {UNMANAGE_HINT};
end if",
        table = table.name,
        day,
        UNMANAGE_HINT,
    );
    let definitions = Definitions::read(session, table).await?;
    let locked = [
        vec![check],
        restore(table, old, &definitions),
        vec![drop_column],
    ];
    let mut step = step(vec![inboxes::delete(&table.name)], locked.concat());
    // After a rollback to a savepoint, a consumer keeps its lock on the sequence but not on the
    // table. Waiting for it with the table locked would deadlock.
    step.script.parts.push(Part::Transaction(drop_guard(table)));
    Ok(step)
}

/// The adopted table and the `inbox_day` of its rows. Fails if that day is no longer open.
fn old_table(table: &Parent) -> Result<(&Relation, Day)> {
    let is_adopted = |day: &&Relation| day.is_adopted() && !day.is_partitioned;
    let (Some(old), Some(state)) = (
        table.partitions.iter().find(is_adopted),
        table.guard_state(),
    ) else {
        return Err(Error::refused(
            format!("{} has no adoption that can be undone", table.name),
            UNMANAGE_HINT,
        ));
    };
    let day = state.open.first_open;
    if old.range().is_none_or(|range| !range.contains(day.start())) {
        return Err(Error::refused(
            "it is too late: the old table takes no more rows",
            UNMANAGE_HINT,
        ));
    }
    Ok((old, day))
}

fn restore(facts: &Parent, old: &Relation, definitions: &Definitions) -> Vec<Sql> {
    let (table, in_transit) = (&facts.name, facts.name.sibling(IN_TRANSIT));
    let mut locked = vec![sql!(
        "alter table {table} detach partition {old}",
        table,
        old = old.name
    )];
    // The old table's indexes have the same names.
    locked.extend(statements(&definitions.drop_indexes));
    locked.extend([
        triggers::drop_from(&old.name),
        rename(&old.name, &in_transit),
        move_sequences(table, &in_transit),
        sql!("drop table {table}", table),
        rename(&in_transit, table),
        grants::revoke_all_on_relations(&[table]),
    ]);
    if matches!(old.replica_identity, ReplicaIdentity::Full) {
        locked.push(alter::replica_identity(table, facts.replica_identity));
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
