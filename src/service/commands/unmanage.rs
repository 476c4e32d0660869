//! `inboxd unmanage`: stops maintaining an inbox. Duplicates are still refused. Once the partitions
//! are used up, the last one takes all new messages, except that a UUIDv7 inbox rejects them.
//!
//! If the table is gone, the command also drops the objects that it has left.

use chrono::{DateTime, Utc};
use serde::Serialize;

use crate::clock;
use crate::service::{
    adopt::adopt_again,
    error::{Error, Result},
    format,
    inbox::{Inbox, Parent, QualifiedName},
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
    /// The objects that the command has dropped. There are none if the table exists.
    pub(crate) dropped: Vec<Leftover>,
}

/// Removes inboxd's comments and its record of the inbox, even if the table is gone. Fails while a
/// partition is on hold, and if it finds nothing of such an inbox.
pub(crate) async fn unmanage(context: &Context) -> Result<Unmanaged> {
    let mut session = context.database.connect().await?;
    run_lock::acquire(&mut session).await?;
    let observation = context.observe(&mut session).await?;

    if let Some(name) = &context.scope.only {
        let table = catalog::find_table(&mut session, name).await?;
        // The observation is limited to the scope, so an unusable table in it is the named one.
        let has_only_record = !observation.unusable_tables.is_empty()
            && !table.as_ref().is_some_and(Parent::is_managed);
        let mut unmanaged = Unmanaged {
            inbox: name.clone(),
            ..Unmanaged::default()
        };
        // This comes first, so that an obstacle to the cleanup cannot keep the status failing.
        if has_only_record {
            store::write(&mut session, unregister_sql(context, &unmanaged)).await?;
        }
        let mut had_consumer = false;
        if table.is_none() {
            unmanaged.dropped = drop_leftovers(&mut session, context, name).await?;
            had_consumer = Store::open(&mut session)
                .await?
                .delete_consumer(name)
                .await?;
        }
        if has_only_record || had_consumer || !unmanaged.dropped.is_empty() {
            return Ok(unmanaged);
        }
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

/// Drops the objects that a dropped table has left, and records that in the history.
async fn drop_leftovers(
    session: &mut Session,
    context: &Context,
    name: &QualifiedName,
) -> Result<Vec<Leftover>> {
    let dropped = leftovers::drop_all(session, name).await.map_err(|error| {
        error.context(format!(
            "the objects that {name} has left were not dropped, so repeat this command later"
        ))
    })?;
    if !dropped.is_empty() {
        let description = format!("drop the objects that {name} has left");
        store::write(session, vec![context.event_sql(Some(name), description)]).await?;
    }
    Ok(dropped)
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
