//! Recreates the schema `inboxd` if it was lost, so that existing inboxes keep getting partitions.

use tokio_util::sync::CancellationToken;

use crate::service::{
    error::{ErrorKind, Result},
    inbox::Parent,
    inspect::is_archive,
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

    let tables = own_inboxes(session).await?;
    if tables.is_empty() {
        return Ok(());
    }
    if run_lock::acquire_unless(session, stop).await? {
        let tables: Vec<&Parent> = tables.iter().collect();
        Store::install(session, &tables).await?;
    }
    Ok(())
}

/// The inbox tables whose owner this session can `set role` to, the oldest first. For a superuser,
/// the owner must also be allowed to create schemas or to use the schema `inboxd`.
pub(crate) async fn own_inboxes(session: &mut Session) -> Result<Vec<Parent>> {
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
    tables.retain(|table| {
        table.is_managed()
            && !is_archive(table, &remembered, now)
            && table.partition_by().is_some()
            && table.owner.is_available
            && is_trusted(table)
    });
    Ok(tables)
}
