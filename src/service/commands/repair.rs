//! `inboxd repair`: reinstalls the guard trigger, and requests a rebuild of its filter table.
//!
//! The new guard searches all partitions until the filter is ready, so no duplicate gets in.

use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::Action,
    postgres::{Session, run_lock, steps, store},
    run::{Context, control_schema, record},
};

/// Repairs the inboxes in the scope. The caller must then start a run, which builds the filters.
pub(crate) async fn repair(context: &Context) -> Result<()> {
    let mut session = context.database.connect().await?;
    run_lock::acquire(&mut session).await?;
    control_schema::restore(&mut session, &context.stop).await?;
    let observation = context.observe(&mut session).await?;
    observation.require_inbox(&context.scope)?;

    // Record any period in which duplicates were possible, before the repair removes the evidence.
    record::store_observation(&mut session, context, &observation).await?;
    for inbox in &observation.inboxes {
        let name = inbox.name();
        if inbox.parent.is_guarded() {
            repair_guard(&mut session, inbox).await.map_err(|error| {
                error.context(format!("could not repair the guard trigger of {name}"))
            })?;
        }
        let event = context.event_sql(Some(name), format!("repair {name}"));
        store::write(&mut session, vec![event]).await?;
    }
    Ok(())
}

/// Reinstalls the guard, and requests a new filter from the next run.
async fn repair_guard(session: &mut Session, inbox: &Inbox) -> Result<()> {
    // This comes first, because the repair discards a filter that may be intact.
    steps::require_room_for_filter(session, inbox).await?;
    steps::apply(session, &Action::RepairGuard, inbox).await?;
    steps::request_filter(session, inbox.name()).await
}
