//! `inboxd history`: lists past events, the newest first.

use crate::service::{
    error::Result,
    postgres::{Event, Store},
    run::Context,
};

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
