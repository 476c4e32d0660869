//! `inboxd pause` and `resume`. A pause must end before any UUIDv7 inbox runs out of partitions.

use chrono::{DateTime, TimeDelta, Utc};

use crate::service::{
    error::{Error, Result},
    format,
    inbox::PartitionBy,
    postgres::{
        Pause, Store,
        store::{self, pause},
    },
    run::{Context, Observation},
};

const MAX_PAUSE: TimeDelta = TimeDelta::days(366);

/// Pauses maintenance. The callback `end` computes the end of the pause from the database's time.
pub(crate) async fn pause(
    context: &Context,
    end: impl FnOnce(DateTime<Utc>) -> DateTime<Utc>,
) -> Result<DateTime<Utc>> {
    let mut session = context.database.connect().await?;
    let Observation { now, inboxes, .. } = context.observe(&mut session).await?;
    let until = end(now);
    let by_id = inboxes
        .iter()
        .filter(|inbox| inbox.partition_by == PartitionBy::MessageId);
    let runway_end = by_id.filter_map(|inbox| inbox.runway_end(now)).min();
    if let Some(end) = runway_end.filter(|end| *end <= until).map(format::time) {
        let text = format!("the partitions run out on {end}: choose a shorter pause");
        return Err(Error::invalid(text));
    }
    if until <= now || until > now + MAX_PAUSE {
        let text = "a pause must end in the future, and within a year";
        return Err(Error::invalid(text));
    }
    let reason = context.audit.reason.clone();
    let statements = vec![
        pause::save(&Pause { until, reason }),
        context.event(None, format!("pause until {}", format::time(until))),
    ];
    store::write(&mut session, statements).await?;
    Ok(until)
}

/// Ends a pause. Returns false if maintenance was not paused.
pub(crate) async fn resume(context: &Context) -> Result<bool> {
    let mut session = context.database.connect().await?;
    let mut store = Store::open(&mut session).await?;
    let was_paused = store.pause().await?.is_some();
    let mut statements = vec![pause::delete()];
    statements.extend(was_paused.then(|| context.event(None, "resume".into())));
    store.write(statements).await?;
    Ok(was_paused)
}
