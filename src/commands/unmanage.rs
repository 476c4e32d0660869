//! `inboxd unmanage`: hands an inbox back to its owner. The guard stays, so inserts remain exact,
//! and the last day takes all messages to come.

use tokio_util::sync::CancellationToken;

use crate::{
    inbox::{Audit, QualifiedName, Replica},
    postgres::{
        Role, Script, Session, Store, advisory_locks, catalog,
        ddl::comments,
        store::{events, inboxes},
    },
    run::{CommandError, observe},
};

/// Removes our markers, or only the record of an inbox whose table is gone. Returns its name.
pub(crate) async fn unmanage(
    session: &mut Session,
    replica: &Replica,
    name: Option<&QualifiedName>,
    audit: &Audit,
) -> Result<QualifiedName, CommandError> {
    advisory_locks::acquire_run_lock(session, &CancellationToken::new()).await?;
    let unregister = |name| {
        vec![
            inboxes::delete(name),
            events::command(audit, Some(name), &format!("unmanage {name}")),
        ]
    };
    let observation = observe(session, replica).await?;
    if let Some(name) = name
        && observation
            .misfits
            .iter()
            .any(|misfit| misfit.name == *name)
        && !catalog::find_table(session, name)
            .await?
            .is_some_and(|table| table.is_managed())
    {
        Store::open(session).await?.write(unregister(name)).await?;
        return Ok(name.clone());
    }

    let inbox = observation.choose(name)?;
    if let Some(held) = inbox
        .partitions
        .iter()
        .find(|partition| partition.is_held())
    {
        return Err(CommandError::Invalid(format!(
            "{} is on hold: end that with `inboxd release` first",
            held.name
        )));
    }
    let ours = inbox
        .partitions
        .iter()
        .filter(|partition| partition.marker.is_some());
    let mut statements: Vec<_> = ours
        .map(|partition| comments::unmark(&partition.name))
        .collect();
    statements.push(comments::remove_policy(&inbox.table));
    statements.extend(unregister(inbox.name()));
    let script = Script::transaction(Role::owner(&inbox.table.owner), statements);
    session.execute(&script).await?;
    Ok(inbox.name().clone())
}
