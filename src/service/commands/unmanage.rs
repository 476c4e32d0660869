//! `inboxd unmanage`: stops maintaining an inbox. Duplicates are still refused. Once the partitions
//! are used up, the last one takes all new messages, except that a UUIDv7 inbox rejects them.
//!
//! If the inbox was dropped, the command also drops the objects that it has left.

use chrono::{DateTime, Utc};
use serde::Serialize;

use crate::clock;
use crate::service::{
    adopt::adopt_again,
    error::{Error, Result},
    format,
    inbox::{Defect, Inbox, Parent, QualifiedName},
    inspect::UnusableTable,
    postgres::{
        Session, Sql, Store, catalog,
        ddl::comments,
        guard::leftovers::{self, Leftover},
        run_lock,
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
}

/// Removes inboxd's comments and its record of the inbox, even if the table is gone. Fails while a
/// partition is on hold, and if it finds nothing of such an inbox.
pub(crate) async fn unmanage(context: &Context) -> Result<Unmanaged> {
    let mut session = context.database.connect().await?;
    run_lock::acquire(&mut session).await?;
    let observation = context.observe(&mut session).await?;

    // The observation is limited to the scope, so an unusable table in it is the named one.
    let unusable = observation.unusable_tables.first();
    if let Some(name) = &context.scope.only
        && let Some(unmanaged) = clean_up(&mut session, context, name, unusable).await?
    {
        return Ok(unmanaged);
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

    let has_policy = !inbox.parent.has_unreadable_policy();
    let unmanaged = Unmanaged {
        inbox: inbox.name().clone(),
        inserts_fail_from: inbox
            .runway_end(now)
            .filter(|end| !inbox.accepts_messages(*end)),
        adopt_again: has_policy.then(|| adopt_again(&context.database, &inbox).line()),
        dropped: Vec::new(),
    };
    let mut statements = remove_comments_sql(&inbox);
    statements.extend(unregister_sql(context, &unmanaged));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(unmanaged)
}

/// Deletes the record of a table that is gone or is no longer an inbox, and drops what a former
/// inbox of this name has left. `None` if there was nothing to do.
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

    // The record goes first, so that an obstacle to the drop cannot keep the status failing.
    let has_record = unusable.is_some_and(|it| {
        let is_recorded_copy = it.defect == Defect::NotManaged && it.former_policy.is_some();
        is_recorded_copy || !table.as_ref().is_some_and(Parent::is_managed)
    });
    if has_record {
        store::write(session, unregister_sql(context, &unmanaged)).await?;
    }
    if table.as_ref().is_some_and(Parent::uses_our_objects) {
        return Ok(has_record.then_some(unmanaged));
    }

    unmanaged.dropped = leftovers::drop_all(session, name)
        .await
        .map_err(|error| error.context(format!("none of the objects of {name} was dropped")))?;
    let mut store = Store::open(session).await?;
    // The registration keeps a second consumer away from a table that still takes inserts.
    let had_consumer = table.is_none() && store.delete_consumer(name).await?;
    if unmanaged.dropped.is_empty() {
        return Ok((has_record || had_consumer).then_some(unmanaged));
    }
    let event = context.event_sql(Some(name), format!("drop the objects that {name} has left"));
    store.write(vec![event]).await?;
    Ok(Some(unmanaged))
}

/// The statements that remove inboxd's comments from the partitions and from the table.
fn remove_comments_sql(inbox: &Inbox) -> Vec<Sql> {
    let mut statements: Vec<Sql> = inbox
        .partitions
        .iter()
        .filter(|partition| partition.marker.is_some())
        .map(|partition| comments::unmark_sql(&partition.name))
        .collect();
    statements.push(comments::remove_policy_sql(&inbox.parent));
    statements
}

/// The statements that delete the inbox from the schema `inboxd`, and record that in the history.
fn unregister_sql(context: &Context, unmanaged: &Unmanaged) -> Vec<Sql> {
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
    vec![
        inboxes::delete_sql(name),
        context.event_sql(Some(name), description),
    ]
}
