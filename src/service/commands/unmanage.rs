//! `inboxd unmanage`: stops maintaining an inbox. The guard trigger stays, so duplicates are still
//! refused. Once the existing partitions run out, the last one takes all new messages.

use crate::service::{
    error::{Error, Result},
    inbox::QualifiedName,
    postgres::{
        advisory_locks, catalog,
        ddl::comments,
        store::{self, inboxes},
    },
    run::Context,
};

/// Removes inboxd's comments and its record of the inbox, even if the table is gone.
pub(crate) async fn unmanage(context: &Context) -> Result<QualifiedName> {
    let session = &mut context.database.connect().await?;
    advisory_locks::acquire_run_lock(session).await?;
    let unregister = |name| {
        let event = context.event(Some(name), format!("unmanage {name}"));
        vec![inboxes::delete(name), event]
    };
    let observation = context.observe(session).await?;
    if let Some(name) = &context.scope.only
        && !observation.unusable_tables.is_empty()
        && !catalog::find_table(session, name)
            .await?
            .is_some_and(|table| table.is_managed())
    {
        store::write(session, unregister(name)).await?;
        return Ok(name.clone());
    }

    let inbox = observation.only_inbox(&context.scope)?;
    if let Some(held) = inbox.partitions.iter().find(|day| day.is_held()) {
        let text = format!(
            "{} is on hold: end that with `inboxd release` first",
            held.name
        );
        return Err(Error::invalid(text));
    }
    let ours = inbox.partitions.iter().filter(|day| day.marker.is_some());
    let mut statements = Vec::from_iter(ours.map(|day| comments::unmark(&day.name)));
    statements.push(comments::remove_policy(&inbox.parent));
    statements.extend(unregister(inbox.name()));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(inbox.name().clone())
}
