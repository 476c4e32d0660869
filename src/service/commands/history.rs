//! `inboxd history`: lists past events and maintenance runs, the newest first.

use crate::service::{
    error::{Error, Result},
    postgres::{Event, RunRecord, Store, store},
    run::Context,
};

const LISTED_RUNS: u32 = 50;

/// Returns up to `limit` events with ids below `before_id`, including database-wide events.
pub(crate) async fn events(
    context: &Context,
    before_id: Option<i64>,
    limit: u32,
) -> Result<Vec<Event>> {
    let mut session = context.database.connect().await?;
    let mut store = Store::open(&mut session).await?;
    let inbox = context.scope.only.as_ref();
    let events = store.events(inbox, before_id, limit).await?;

    // A misspelt name is an error. A former inbox still has events, and a new one may have none.
    if let Some(name) = inbox
        && before_id.is_none()
        && !store.has_events_of(name).await?
    {
        context
            .observe(&mut session)
            .await?
            .require_inbox(&context.scope)?;
    }
    Ok(events)
}

/// Returns the latest runs that had something to do. Older runs appear only as history events.
pub(crate) async fn runs(context: &Context) -> Result<Vec<RunRecord>> {
    let mut session = context.database.connect().await?;
    Store::open(&mut session)
        .await?
        .latest_runs_with_work(LISTED_RUNS)
        .await
}

pub(crate) async fn run(context: &Context, id: i64) -> Result<RunRecord> {
    let mut session = context.database.connect().await?;
    let run = Store::open(&mut session).await?.find_run(id).await?;
    run.ok_or_else(|| Error::not_found(format!("There is no maintenance run with the id {id}")))
}

/// Writes a history event for a command that makes no other change in the database.
pub(crate) async fn record(context: &Context, description: String) -> Result<()> {
    let mut session = context.database.connect().await?;
    // The event names no inbox, because it concerns the whole database.
    store::write(&mut session, vec![context.event_sql(None, description)]).await
}
