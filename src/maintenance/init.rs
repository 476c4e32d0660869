//! `inboxd init`: creates the control schema, the inboxes and their guards. It can be repeated.

use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{apply::execute_with_retries, observe};
use crate::{
    clock,
    inbox::{Defect, PartitionBy, Policy, QualifiedName, Replica, StoredPolicy, Table, defects},
    postgres::{
        Database, DbError, Role, Script, Session, Store, catalog, ddl, guard, lock, privileges,
        store::inboxes,
    },
};

/// Inserts wait while the guard's trigger waits for its lock, so each attempt is short.
const TRIGGER_RETRIES: usize = 30;

/// Prepares the inboxes that exist and those that the settings name, or else `public.inbox`. A run
/// must follow, which creates their partitions.
pub(crate) async fn init(
    database: &Database,
    replica: &Replica,
    stop: &CancellationToken,
) -> Result<(), DbError> {
    let session = &mut database.connect().await?;
    if !lock::acquire_run_lock(session, stop).await? {
        return Ok(());
    }
    let mut names = replica.named_tables();
    let mut tables = catalog::tables(session, &names).await?.tables;
    tables.retain(|table| {
        names.contains(&table.name) || table.is_managed() && table.owner.is_available
    });
    if names.is_empty() && tables.is_empty() {
        names.push(QualifiedName::default_inbox());
        tables.extend(catalog::find_table(session, &names[0]).await?);
    }
    for table in tables.iter().filter(|table| names.contains(&table.name)) {
        check_fit(table, replica)?;
    }
    install_control_schema(session, &tables).await?;

    // A renamed inbox comes first, so that a successor can have its old name.
    let as_stored = Replica {
        only: None,
        layers: Vec::new(),
        ..replica.clone()
    };
    for inbox in observe(session, &as_stored).await?.inboxes {
        Store::open(session)
            .await?
            .write(vec![inboxes::save(&inbox.stored)])
            .await?;
        let is_renamed = inbox
            .guard
            .as_ref()
            .is_some_and(|guard| guard.table != *inbox.name());
        if inbox.table.owner.is_available && (is_renamed || replica.includes(inbox.name())) {
            names.retain(|name| name != inbox.name());
            names.insert(0, inbox.table.name);
        }
    }
    for name in names.iter().take_while(|_| !stop.is_cancelled()) {
        let result = prepare(session, name, replica).await;
        result.map_err(|error| error.context(format!("prepare {name}")))?;
    }
    Ok(())
}

/// Creates the control schema again if the database has inboxes, so that they still get their days.
pub(super) async fn restore_control_schema(
    session: &mut Session,
    stop: &CancellationToken,
) -> Result<(), DbError> {
    let mut tables = catalog::tables(session, &[]).await?.tables;
    tables.retain(|table| table.is_managed() && table.owner.is_available);
    if !tables.is_empty() && lock::acquire_run_lock(session, stop).await? {
        install_control_schema(session, &tables).await?;
    }
    Ok(())
}

/// A new control schema belongs to the owner of the oldest inbox, and is shared with the others.
pub(super) async fn install_control_schema(
    session: &mut Session,
    tables: &[Table],
) -> Result<(), DbError> {
    if Store::open(session).await.is_err() {
        let mut store = Store::install(session, tables.first().map(|table| &table.owner)).await?;
        store.share_with(&tables.iter().collect::<Vec<_>>()).await?;
    }
    Ok(())
}

fn check_fit(table: &Table, replica: &Replica) -> Result<(), DbError> {
    let partition_by = replica
        .settings(&table.name)
        .partition_by
        .or(table.partition_by());
    let prevents = |defect: &Defect| {
        defect.is_misfit() || matches!(defect, Defect::RequiredColumn(_)) && !table.is_managed()
    };
    match defects(table, partition_by.unwrap_or_default(), clock::now())
        .into_iter()
        .find(prevents)
    {
        None => Ok(()),
        Some(defect) => Err(DbError::refused(
            format!("{} exists but cannot be an inbox: {defect}", table.name),
            "Choose another name with --inbox, or see `inboxd adopt --dry-run`",
        )),
    }
}

async fn prepare(
    session: &mut Session,
    name: &QualifiedName,
    replica: &Replica,
) -> Result<(), DbError> {
    let settings = replica.settings(name);
    let mut store = Store::open(session).await?;
    let earlier = store
        .inboxes()
        .await?
        .into_iter()
        .find(|known| known.table == *name);
    let mut stored = earlier
        .unwrap_or_else(|| StoredPolicy::new(Uuid::new_v4(), name.clone(), Policy::default()));
    stored.policy = stored.policy.with(&settings);
    let usual_owner = store.owner();

    if catalog::find_table(session, name).await?.is_none() {
        // The service can then maintain an inbox that a DBA has added.
        let role = match usual_owner {
            Some(owner) if catalog::may_create_in(session, &owner, &name.schema).await? => {
                Role::Owner(owner)
            }
            _ => Role::Login,
        };
        let create = ddl::create_inbox(name, settings.partition_by.unwrap_or_default());
        session.execute(&Script::transaction(role, create)).await?;
    }
    let table = catalog::table(session, name).await?;
    if table.partition_by() == Some(PartitionBy::ProcessedAt) {
        let is_working = !defects(&table, PartitionBy::ProcessedAt, clock::now())
            .contains(&Defect::MissingGuard);
        let script = guard::install(session, &table, is_working).await?;
        execute_with_retries(session, &script, &table, TRIGGER_RETRIES).await?;
    }
    let statements = if table.is_managed() {
        let roles = settings
            .consumer_roles
            .or(table.stored_policy().map(|own| own.policy.consumer_roles));
        roles
            .iter()
            .flatten()
            .map(|role| privileges::grant_to_consumer(name, role))
            .collect()
    } else {
        ddl::store_policy(&table, &stored)
    };
    session
        .execute(&Script::transaction(Role::owner(&table.owner), statements))
        .await?;
    Store::open(session)
        .await?
        .write(vec![inboxes::save(&stored)])
        .await
}
