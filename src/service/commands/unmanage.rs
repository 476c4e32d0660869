//! `inboxd unmanage`: stops maintaining an inbox. Duplicates are still refused. Once the partitions
//! are used up, the last one takes all new messages, except that a UUIDv7 inbox rejects them.

use chrono::{DateTime, Utc};
use serde::Serialize;

use crate::clock;
use crate::service::{
    adopt::adopt_again,
    error::{Error, Result},
    format,
    inbox::{Inbox, QualifiedName},
    postgres::{
        Session, Sql, catalog,
        ddl::comments,
        run_lock,
        store::{self, inboxes},
    },
    run::{Context, command::Command},
};

/// A table that inboxd no longer manages.
#[derive(Serialize)]
pub(crate) struct Unmanaged {
    pub(crate) inbox: QualifiedName,
    /// `None` if inserts continue to work without maintenance.
    pub(crate) inserts_fail_from: Option<DateTime<Utc>>,
    /// The command that restores the policy. `None` if the table is gone, or had no readable one.
    pub(crate) adopt_again: Option<String>,
}

/// Removes inboxd's comments and its record of the inbox, even if the table is gone. Fails while a
/// partition is on hold.
pub(crate) async fn unmanage(context: &Context) -> Result<Unmanaged> {
    let mut session = context.database.connect().await?;
    run_lock::acquire(&mut session).await?;
    let observation = context.observe(&mut session).await?;

    // If the named table is gone or has lost inboxd's comment, only its record is left to delete.
    // The observation is limited to the scope, so an unusable table in it is the named one.
    if let Some(name) = &context.scope.only
        && !observation.unusable_tables.is_empty()
        && !is_marked_as_managed(&mut session, name).await?
    {
        let unmanaged = Unmanaged {
            inbox: name.clone(),
            inserts_fail_from: None,
            adopt_again: None,
        };
        store::write(&mut session, unregister_sql(context, &unmanaged)).await?;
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
    };
    let mut statements = remove_comments_sql(&inbox);
    statements.extend(unregister_sql(context, &unmanaged));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(unmanaged)
}

async fn is_marked_as_managed(session: &mut Session, name: &QualifiedName) -> Result<bool> {
    let table = catalog::find_table(session, name).await?;
    Ok(table.is_some_and(|table| table.is_managed()))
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
