//! Recreates the schema `inboxd` if it was lost, so that existing inboxes keep getting partitions.

use tokio_util::sync::CancellationToken;

use crate::service::{
    error::{ErrorKind, Result},
    inbox::Parent,
    inspect::{Census, census},
    postgres::{Session, Store, catalog, run_lock, store},
};

/// Creates the schema `inboxd` if it is missing, but only if the database already has an inbox. It
/// takes the run lock for that, and creates nothing if `stop` is cancelled during the wait.
pub(crate) async fn restore(session: &mut Session, stop: &CancellationToken) -> Result<()> {
    match Store::open(session).await {
        Ok(_) => return Ok(()),
        Err(error) if error.kind == ErrorKind::NotInitialized => {}
        Err(error) => return Err(error),
    }

    // A table that only looks like an inbox needs the schema too, for the status to report it.
    let census = own_tables(session).await?;
    let inboxes = census.inboxes.iter().map(|(table, _)| table);
    let mut tables: Vec<&Parent> = inboxes.collect();
    let mut lookalikes = census.others.iter().filter(|it| it.likeness.is_some());
    if tables.is_empty() {
        tables.extend(lookalikes.next().map(|other| &other.table));
    }
    if !tables.is_empty() && run_lock::acquire_unless(session, stop).await? {
        Store::install(session, &tables).await?;
    }
    Ok(())
}

/// The census of the tables whose owner this session can `set role` to. For a superuser, the owner
/// must also be allowed to create schemas or to use the schema `inboxd`.
pub(crate) async fn own_tables(session: &mut Session) -> Result<Census> {
    let no_further_names = &[];
    let mut tables = catalog::tables(session, no_further_names).await?.tables;
    let remembered = store::remembered_if_present(session).await?;
    let now = catalog::server_state(session).await?.now;
    // Any role can put inboxd's comment on its own table. That must not trick a superuser's inboxd
    // into creating the schema `inboxd` for an unprivileged role.
    let is_superuser = session.backend.login.is_superuser;
    let is_trusted = |table: &Parent| {
        !is_superuser || table.owner_may_create_schemas || table.owner_may_use_control_schema
    };
    tables.retain(|it| it.partition_by().is_some() && it.owner.is_available && is_trusted(it));
    Ok(census(tables, &remembered, now))
}
