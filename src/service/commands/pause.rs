//! `inboxd pause` and `resume`. A pause must end before any UUIDv7 inbox runs out of partitions.

use std::fmt;

use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;
use utoipa::ToSchema;

use super::wording::{Description, write_replaced_reason};
use crate::clock;
use crate::service::{
    error::{Error, Result},
    format,
    inbox::{Inbox, PartitionBy},
    postgres::{
        Pause, Store, advisory_locks, run_lock,
        store::{self, pause},
    },
    run::{Context, Observation},
};

pub(crate) const PAUSE: Description = Description {
    summary: "Pause maintenance for a given time",
    effect: "The pause applies to all inboxes in the database, and replaces any earlier pause. \
        Inserts are not affected, but inboxd neither creates nor removes partitions, and makes no \
        automatic repairs.",
};

pub(crate) const RESUME: Description = Description {
    summary: "Resume maintenance after a pause",
    effect: "inboxd then takes the steps that the pause has held back, including removals.",
};

pub(crate) const HAS_RESUMED: &str = "Maintenance has resumed.";

const MAX_PAUSE: TimeDelta = TimeDelta::days(366);

/// A pause that has just been stored.
#[derive(Serialize, ToSchema)]
pub(crate) struct Paused {
    /// The time at which maintenance resumes automatically.
    pub(crate) until: DateTime<Utc>,
    pub(crate) reason: String,
    /// The reason of an earlier pause. It is present only if the new reason has replaced it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replaced_reason: Option<String>,
    /// The end of a longer pause that this one has replaced, or `null`.
    pub(crate) shortened_from: Option<DateTime<Utc>>,
    /// Whether a maintenance run is still active, and may send DDL statements until it ends. To
    /// wait for its end, repeat the request until this is false.
    pub(crate) run_active: bool,
}

impl fmt::Display for Paused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} Inserts are not affected.", notice(self.until))?;
        if let Some(end) = self.shortened_from {
            write!(
                f,
                " This shortens an earlier pause, which would have lasted until {}.",
                format::time(end, clock::now())
            )?;
        }
        if self.run_active {
            write!(
                f,
                " A run is still active, and may make changes until it ends."
            )?;
        }
        write_replaced_reason(f, self.replaced_reason.as_deref())
    }
}

/// The sentence that announces a pause.
pub(crate) fn notice(until: DateTime<Utc>) -> String {
    let until = format::time(until, clock::now());
    format!("Maintenance is paused until {until}.")
}

/// Pauses maintenance, without waiting for an active run. `end_from_now` computes the end of the
/// pause from the database's time.
pub(crate) async fn pause(
    context: &Context,
    end_from_now: impl FnOnce(DateTime<Utc>) -> DateTime<Utc>,
) -> Result<Paused> {
    if context.audit.reason.as_deref() == Some(pause::RESUMED) {
        return Err(Error::invalid(
            "this reason is reserved for a pause that has ended",
        ));
    }
    let mut session = context.database.connect().await?;
    let Observation {
        now,
        inboxes,
        pause: earlier,
        ..
    } = context.observe(&mut session).await?;
    let until = end_from_now(now);

    require_valid_end(until, &inboxes, now)?;

    let earlier_end = earlier.as_ref().map(|pause| pause.until);
    let mut reason = earlier.map(|pause| pause.reason).unwrap_or_default();
    let replaced_reason = context.audit.replace_reason(&mut reason);
    let statements = vec![
        pause::save_sql(&Pause {
            until,
            reason: reason.clone(),
        }),
        // The event names no inbox, because a pause applies to the whole database.
        context.event_sql(None, format!("pause until {}", format::time(until, now))),
    ];
    store::write(&mut session, statements).await?;

    // A run reads the pause after it has taken this lock, so only its present holder can miss it.
    let run_active = !run_lock::try_acquire(&mut session).await?;
    advisory_locks::release_all(&mut session).await?;
    Ok(Paused {
        until,
        reason,
        replaced_reason,
        shortened_from: earlier_end.filter(|end| *end > until),
        run_active,
    })
}

/// Waits for the end of the run that was active when the pause began.
pub(crate) async fn wait_for_run(context: &Context) -> Result<()> {
    let wait = async {
        let mut session = context.database.connect().await?;
        run_lock::acquire(&mut session).await
    };
    let state = "maintenance is paused, but a run may still send DDL statements";
    wait.await.map_err(|error| error.context(state))
}

/// Ends a pause. Returns false if maintenance was not paused.
pub(crate) async fn resume(context: &Context) -> Result<bool> {
    let mut session = context.database.connect().await?;
    let mut store = Store::open(&mut session).await?;
    let was_paused = store.pause().await?.is_some();
    // Only the end of a real pause is an event.
    let mut statements = vec![pause::resume_sql()];
    if was_paused {
        // The event names no inbox, because a pause applies to the whole database.
        statements.push(context.event_sql(None, "resume".into()));
    }
    store.write(statements).await?;
    Ok(was_paused)
}

/// Fails if a pause would outlast the partitions of a UUIDv7 inbox, or has an invalid length.
fn require_valid_end(until: DateTime<Utc>, inboxes: &[Inbox], now: DateTime<Utc>) -> Result<()> {
    // An inbox that is partitioned by `inbox_day` does not limit the pause, because its inserts go
    // on into the last open day.
    let runway_end = inboxes
        .iter()
        .filter(|inbox| inbox.partition_by == PartitionBy::MessageId)
        .filter_map(|inbox| inbox.runway_end(now))
        .min();
    if let Some(runway_end) = runway_end
        && runway_end <= until
    {
        return Err(Error::invalid(format!(
            "an inbox that is partitioned by UUIDv7 ids would run out of partitions on {}, and \
             then reject inserts: choose a shorter pause",
            format::time(runway_end, now)
        )));
    }

    if until <= now || until > now + MAX_PAUSE {
        let text = "a pause must end in the future, and at most one year from now";
        return Err(Error::invalid(text));
    }
    Ok(())
}
