//! `inboxd history`: reads the events, and the runs with their steps. The newest comes first.

use crate::{
    error::{Error, Result},
    postgres::{Event, RunRecord, Store, store},
    run::Context,
};

/// Up to `limit` events whose ids are below `before`. Those of the whole database are in any scope.
pub(crate) async fn events(
    context: &Context,
    before: Option<i64>,
    limit: u32,
) -> Result<Vec<Event>> {
    let mut session = context.database.connect().await?;
    let mut store = Store::open(&mut session).await?;
    store
        .events(context.scope.only.as_ref(), before, limit)
        .await
}

/// The last 50 runs that had something to do. The history has an event for each older one.
pub(crate) async fn runs(context: &Context) -> Result<Vec<RunRecord>> {
    let mut session = context.database.connect().await?;
    Store::open(&mut session).await?.runs(50).await
}

pub(crate) async fn run(context: &Context, id: i64) -> Result<RunRecord> {
    let mut session = context.database.connect().await?;
    let run = Store::open(&mut session).await?.run(id).await?;
    run.ok_or_else(|| Error::not_found(format!("There is no run {id}")))
}

/// Records a command that changes nothing in the database itself.
pub(crate) async fn record(context: &Context, description: String) -> Result<()> {
    let mut session = context.database.connect().await?;
    store::write(&mut session, vec![context.event(None, description)]).await
}
