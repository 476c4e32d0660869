//! `inboxd pause` and `inboxd resume`. A pause ends before a UUIDv7 inbox runs out of partitions.

use chrono::{DateTime, TimeDelta, Utc};

use crate::{
    format,
    inbox::{Audit, PartitionBy},
    postgres::{
        Session, Store,
        store::{
            events,
            pause::{self, Pause},
        },
    },
    run::{CommandError, Observation},
};

const MAX_PAUSE: TimeDelta = TimeDelta::days(366);

pub(crate) async fn pause(
    session: &mut Session,
    observation: &Observation,
    until: DateTime<Utc>,
    audit: &Audit,
) -> Result<(), CommandError> {
    let now = observation.now;
    let runway_end = observation
        .inboxes
        .iter()
        .filter(|inbox| inbox.partition_by == PartitionBy::MessageId)
        .filter_map(|inbox| inbox.runway_end(now))
        .min();
    if let Some(end) = runway_end.filter(|end| *end <= until) {
        let end = format::time(end);
        return Err(CommandError::Invalid(format!(
            "the partitions run out on {end}: choose a shorter pause"
        )));
    }
    if until <= now || until > now + MAX_PAUSE {
        return Err(CommandError::Invalid(
            "a pause must end in the future, and within a year".into(),
        ));
    }
    let statements = vec![
        pause::save(&Pause {
            until,
            reason: audit.reason.clone(),
        }),
        events::command(audit, None, &format!("pause until {}", format::time(until))),
    ];
    Ok(Store::open(session).await?.write(statements).await?)
}

/// Returns whether maintenance was paused.
pub(crate) async fn resume(session: &mut Session, audit: &Audit) -> Result<bool, CommandError> {
    let mut store = Store::open(session).await?;
    let was_paused = store.pause().await?.is_some();
    let event = was_paused.then(|| events::command(audit, None, "resume"));
    store
        .write([pause::delete()].into_iter().chain(event).collect())
        .await?;
    Ok(was_paused)
}
