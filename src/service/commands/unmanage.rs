//! `inboxd unmanage`: stops maintaining an inbox. Its guard stays, and the command names each open
//! problem. Once the partitions are used up, the last one takes all new messages, except that a
//! UUIDv7 inbox rejects them.
//!
//! The command also gives up a table that only looks like an inbox, or the former name of a renamed
//! inbox. If the inbox was dropped, it drops the objects that the inbox has left.

use std::fmt;

use chrono::{DateTime, Utc};
use serde::Serialize;

use crate::clock;
use crate::service::{
    adopt::{WAY_BACK, adopt_again, open_problems},
    error::{Error, Result},
    format,
    health::check::Checker,
    inbox::{Defect, Inbox, Parent, QualifiedName, SavedRows, Stage},
    inspect::UnusableTable,
    plan::Action,
    postgres::{
        Session, Sql, Store, catalog,
        ddl::comments,
        guard::leftovers::{self, Leftover},
        run_lock, steps,
        store::{self, inboxes},
    },
    run::{Context, command::Command},
};

/// A table that inboxd no longer manages.
#[derive(Default, Serialize)]
pub(crate) struct Unmanaged {
    pub(crate) inbox: QualifiedName,
    /// `None` if inserts continue to work without maintenance.
    pub(crate) inserts_fail_from: Option<DateTime<Utc>>,
    /// The command that restores the policy. `None` if the table is gone, or had no readable one.
    pub(crate) adopt_again: Option<String>,
    /// The objects that the command has dropped. There are none if the inbox exists.
    pub(crate) dropped: Vec<Leftover>,
    /// The tables with the rows that retention holds have saved. They stay.
    pub(crate) saved_rows: Vec<QualifiedName>,
    /// The problems that are no longer reported.
    pub(crate) problems: Vec<String>,
}

impl fmt::Display for Unmanaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "inboxd no longer manages {}. If your configuration file or environment variables name \
             this table, remove those settings, and restart the service.",
            self.inbox
        )?;
        for object in &self.dropped {
            write!(f, "\nDropped the {} {}.", object.kind, object.name)?;
        }
        f.write_str(&describe_saved_rows(&self.saved_rows))?;
        if let Some(command) = &self.adopt_again {
            f.write_str(&describe_way_back(command))?;
        }
        f.write_str(&open_problems::describe(&self.problems, "\nWARNING "))?;
        if let Some(from) = self.inserts_fail_from {
            write!(
                f,
                "\nWARNING Inserts will fail from {}, when the partitions are used up.\n  \
                 Before then, create further partitions yourself, or adopt the table again. \
                 {WAY_BACK}.",
                format::time(from, clock::now())
            )?;
        }
        Ok(())
    }
}

/// The lines with which this command and an undo name the tables of saved rows that they leave.
pub(crate) fn describe_saved_rows(tables: &[QualifiedName]) -> String {
    let line = |table| {
        format!("\nThe rows that a retention hold has saved stay in {table}, until you drop it.")
    };
    tables.iter().map(line).collect()
}

/// The line with which this command and an undo show how to restore the policy.
pub(crate) fn describe_way_back(command: &str) -> String {
    format!("\nTo adopt the table again with the same policy, run `{command}`.")
}

/// Removes inboxd's comments and its record of the inbox, even if the table is gone. Fails while an
/// existing inbox has a hold, and if it finds nothing of such an inbox.
pub(crate) async fn unmanage(context: &Context) -> Result<Unmanaged> {
    let mut session = context.database.connect().await?;
    run_lock::acquire(&mut session).await?;
    let mut observation = context.observe(&mut session).await?;

    // The observation is limited to the scope, so an unusable table in it is the named one.
    let unusable = observation.unusable_tables.first();
    if let Some(name) = &context.scope.only
        && observation.inboxes.is_empty()
        && unusable.is_none_or(|table| !table.is_inbox)
        && let Some(unmanaged) = clean_up(&mut session, context, name, unusable).await?
    {
        return Ok(unmanaged);
    }

    // No run will repair the guard later, and after a rename it fails every insert.
    let mut problems = Vec::new();
    if let [inbox] = observation.inboxes.as_slice()
        && inbox.guard_defects().next().is_some()
    {
        problems.extend(describe_gap_of_guard(inbox));
        steps::apply(&mut session, &Action::RepairGuard, inbox)
            .await
            .map_err(|error| error.context("could not repair the guard trigger first"))?;
        observation = context.observe(&mut session).await?;
    }

    let now = observation.now;
    let inbox = observation.only_inbox(&context.scope)?;
    if let Some(held) = inbox
        .partitions
        .iter()
        .find(|partition| partition.is_held())
    {
        return Err(Error::invalid(format!(
            "the partition {} has a retention hold: release it with {} first",
            held.name,
            Command::for_database(&context.database).release(&held.name)
        )));
    }

    steps::remove_hold_triggers(&mut session, &inbox).await?;

    let mut checker = Checker::for_one_check(session);
    problems.extend(open_problems::find(&mut checker, context).await);
    let mut session = checker.session;

    let has_policy = !inbox.parent.has_unreadable_policy();
    let unmanaged = Unmanaged {
        inbox: inbox.name().clone(),
        inserts_fail_from: inbox
            .runway_end(now)
            .filter(|end| !inbox.accepts_messages(*end)),
        adopt_again: has_policy.then(|| adopt_again(&context.database, &inbox).line()),
        dropped: Vec::new(),
        saved_rows: SavedRows::of_inbox(&inbox.parent)
            .map(|saved| saved.table)
            .collect(),
        problems,
    };
    let mut statements = remove_comments_sql(&inbox);
    statements.push(inboxes::delete_sql(inbox.stored.id));
    statements.push(event_sql(context, &unmanaged));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(unmanaged)
}

/// The problem that outlasts the repair of the guard, because no run will count its duplicates.
fn describe_gap_of_guard(inbox: &Inbox) -> Option<String> {
    let is_cause = |it: &&Defect| matches!(it, Defect::Guard(_)) && it.can_double_messages();
    let defect = inbox.defects.iter().find(is_cause)?;
    Some(format!(
        "{defect}. That has now been repaired, but messages may have been processed twice."
    ))
}

/// Ends the report of a table that is gone or is not an inbox, frees its name, and drops what a
/// former inbox of this name has left. `None` if there was nothing to do.
async fn clean_up(
    session: &mut Session,
    context: &Context,
    name: &QualifiedName,
    unusable: Option<&UnusableTable>,
) -> Result<Option<Unmanaged>> {
    let table = catalog::find_table(session, name).await?;
    let mut unmanaged = Unmanaged {
        inbox: name.clone(),
        ..Unmanaged::default()
    };

    // The report ends first, so that an obstacle to the drop cannot keep the status failing.
    let mut records = forget_former_name_sql(session, context, name).await?;
    let is_known = unusable.is_some() || !records.is_empty();
    if let Some(unusable) = unusable {
        records.extend(unusable.record.iter().map(|it| inboxes::delete_sql(it.id)));
        if let Some(table) = table.as_ref().filter(|table| table.has_our_comments()) {
            let comments = comments::remove_all_sql(table);
            session.execute_as(&table.owner, comments).await?;
        }
    }
    if is_known {
        records.push(event_sql(context, &unmanaged));
        store::write(session, records).await?;
    }
    if table.as_ref().is_some_and(Parent::uses_our_objects) {
        return Ok(is_known.then_some(unmanaged));
    }

    let left = leftovers::drop_all(session, name)
        .await
        .map_err(|error| error.context(format!("none of the objects of {name} was dropped")))?;
    unmanaged.dropped = left.dropped;
    unmanaged.saved_rows = left.saved_rows;
    let mut store = Store::open(session).await?;
    // The registration keeps a second consumer away from a table that still takes inserts.
    let had_consumer = table.is_none() && store.delete_consumer(name).await?;
    if unmanaged.dropped.is_empty() {
        return Ok((is_known || had_consumer).then_some(unmanaged));
    }
    let event = context.event_sql(Some(name), format!("drop the objects that {name} has left"));
    store.write(vec![event]).await?;
    Ok(Some(unmanaged))
}

/// The statements that make the renamed inboxes forget that they have had this name.
async fn forget_former_name_sql(
    session: &mut Session,
    context: &Context,
    name: &QualifiedName,
) -> Result<Vec<Sql>> {
    let mut statements = Vec::new();
    let all_inboxes = context.clone().limited_to(None);
    for mut inbox in all_inboxes.observe(session).await?.inboxes {
        if inbox.former_names.remove(name) {
            statements.push(inboxes::save_sql(&inbox));
        }
    }
    Ok(statements)
}

/// The statements that remove inboxd's comments from the table, and from all of its partitions.
fn remove_comments_sql(inbox: &Inbox) -> Vec<Sql> {
    let mut statements = comments::remove_all_sql(&inbox.parent);
    for partition in &inbox.partitions {
        if matches!(partition.stage, Stage::Detached(_)) {
            let comment = partition.comment.as_deref();
            statements.extend(comments::remove_marker_sql(&partition.name, comment));
        }
    }
    statements
}

/// The statement that records the command in the history.
fn event_sql(context: &Context, unmanaged: &Unmanaged) -> Sql {
    let name = &unmanaged.inbox;
    let mut description = format!("unmanage {name}");
    if let Some(from) = unmanaged.inserts_fail_from {
        description += &format!(
            ", whose inserts will fail from {}",
            format::time(from, clock::now())
        );
    }
    if let Some(command) = &unmanaged.adopt_again {
        description += &format!(". To adopt it again, run `{command}`");
    }
    description += &open_problems::describe(&unmanaged.problems, "; ");
    context.event_sql(Some(name), description)
}
