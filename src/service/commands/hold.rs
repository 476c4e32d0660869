//! `inboxd hold` and `inboxd release`: keep a partition beyond its retention, and let it expire
//! again.
//!
//! A hold is stored in the partition's comment, which the dropping transaction reads under a lock.
//! So a hold that races with a drop either fails or saves the partition.
//!
//! The trigger that saves the partition's rows needs a stronger lock. If `hold` cannot add it, the
//! command fails, although the partition is kept. `release` needs no such lock.

use std::fmt;

use chrono::{DateTime, Utc};

use super::wording::{Description, Done, write_replaced_reason};
use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::{Bound, Day, Inbox, Partition, PartitionMarker, QualifiedName},
    inspect,
    plan::{Action, expiry_after_hold},
    postgres::{
        Sql, catalog,
        ddl::{comments, saved_rows},
        retries, steps,
        store::partitions,
    },
    run::{Context, command::Command},
};

pub(crate) const HOLD: Description = Description {
    summary: "Keep a partition beyond the retention period",
    effect: "This retention hold lasts until you release it. Until then, a copy of each row that \
        leaves the partition is kept too, as when a message is delivered again and moves to \
        today's. If inboxd cannot begin to save those rows, the command fails, but the partition \
        is kept.",
};

pub(crate) const RELEASE: Description = Description {
    summary: "Release the retention hold on a partition",
    effect: "No further rows are saved. The partition and its saved rows are removed as usual \
        after it has expired, and the removal delay has passed.",
};

/// An adopted table has no first day, and nothing records the age of its rows. A day that is older
/// than the longest retention, 10 years, is taken for a mistake.
const MAX_AGE_DAYS: i64 = 3660;

pub(crate) struct Hold {
    pub(crate) inbox: QualifiedName,
    day: Day,
    /// The adopted table, if the day is part of it. The hold then keeps all of that table.
    pub(crate) adopted_table: Option<QualifiedName>,
    pub(crate) reason: String,
    /// The reason of an earlier hold on the day, if the new reason has replaced it.
    pub(crate) replaced_reason: Option<String>,
    pub(crate) saving: Saving,
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { inbox, day, .. } = self;
        match &self.adopted_table {
            Some(table) => write!(
                f,
                "The messages of {day} in {inbox} are in the adopted table {table}, so that whole \
                 table"
            )?,
            None => write!(f, "The partition of {inbox} for {day}")?,
        }
        write!(f, " is kept until you release the retention hold.")?;
        if let Some(table) = &self.saving.table {
            write!(f, " A copy of each row that leaves it is saved in {table}.")?;
        }
        for note in &self.saving.notes {
            write!(f, "\n{note}")?;
        }
        write_replaced_reason(f, self.replaced_reason.as_deref())
    }
}

/// What becomes of the rows that leave a held day.
#[derive(Default)]
pub(crate) struct Saving {
    /// The table that saves them. `None` if the inbox can have no triggers.
    pub(crate) table: Option<QualifiedName>,
    /// Sentences about rows that are not saved.
    pub(crate) notes: Vec<String>,
}

/// Keeps a day's partition until it is released, and saves the rows that leave it. Fails if inboxd
/// would not remove that partition, or if the saving cannot begin.
pub(crate) async fn hold(context: &Context, day: Day) -> Result<Hold> {
    let mut hold =
        retries::repeat_command(|| store_hold(context, day), Error::is_contended).await?;
    let failure = format!(
        "the partition of {} for {day} is kept, but the rows that leave it are not being saved",
        hold.inbox
    );
    // The step limits its own waits for locks, because consumers queue behind those.
    let saving = retries::repeat_command(|| begin_saving(context, day), Error::is_outdated).await;
    hold.saving = saving.map_err(|error| error.context(failure))?;
    Ok(hold)
}

async fn store_hold(context: &Context, day: Day) -> Result<Hold> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let now = catalog::server_state(&mut session).await?.now;

    let mut statements = Vec::new();
    let mut hold = Hold {
        inbox: name.clone(),
        day,
        adopted_table: None,
        reason: String::new(),
        replaced_reason: None,
        saving: Saving::default(),
    };
    for (partition, mut marker) in marked_partitions(&inbox, day) {
        // Only an adopted table has no lower bound.
        let is_adopted = partition.range.from == Bound::Min;
        if is_adopted {
            require_plausible_day(partition, day)?;
            hold.adopted_table = Some(partition.name.clone());
        }
        marker.holds = partition.holds();
        let reason = marker.holds.entry(day).or_default();
        hold.replaced_reason = context.audit.replace_reason(reason);
        hold.reason = reason.clone();
        statements.extend(change_holds_sql(&inbox, partition, &marker, now));
    }
    if statements.is_empty() {
        let message = format!(
            "there is nothing to hold: {name} has no partition for {day}, or has one that inboxd \
             will never remove"
        );
        return Err(Error {
            hint: describe_earlier_partitions(context, &inbox, day, now),
            ..Error::not_found(message)
        });
    }

    statements.push(context.event_sql(Some(name), format!("hold {name} {day}")));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(hold)
}

/// Names the earlier partitions that took new rows on the day. Its hold does not keep them.
fn describe_earlier_partitions(
    context: &Context,
    inbox: &Inbox,
    day: Day,
    now: DateTime<Utc>,
) -> Option<String> {
    let hold = Command::for_database(&context.database).with("hold");
    let earlier = inbox.attached();
    let sentences: Vec<_> = earlier
        .filter(|it| day.start() <= now && took_rows_on(inbox, it, day))
        .map(|Partition { name, .. }| {
            format!(
                "The earlier partition {name} still took new rows on {day}. To keep those, run {}.",
                hold.with(format::shell_word(&name.to_string()))
            )
        })
        .collect();
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

/// Whether a partition took new rows on a later day, as the last one does while there is no run.
///
/// It was the last one if none follows it directly. The day's own partition follows it if the runs
/// resumed on that day. None had then closed the day on which this partition was created.
fn took_rows_on(inbox: &Inbox, partition: &Partition, day: Day) -> bool {
    let was_open = |it: &Partition| it.retained_from.is_none_or(|from| from > day.start());
    let created_on = day.plus(-1 - i64::from(inbox.policy().ahead));
    let mut others = inbox.partitions.iter();
    let was_last = others.clone().all(|it| it.range.from != partition.range.to)
        || partition.range.to == Bound::At(day.start())
            && others.any(|it| it.range.overlaps(created_on.into()) && was_open(it));
    was_last && was_open(partition) && partition.range.ends_by(day.start())
}

/// Creates the table and the trigger for each partition of a held day that lacks them. The hold is
/// stored already, so no error here is of a kind that blames the request.
async fn begin_saving(context: &Context, day: Day) -> Result<Saving> {
    let session = &mut context.database.connect().await?;
    let observation = context.observe(session).await?;
    let now = observation.now;
    let is_paused = observation.pause.is_some();
    let inbox = observation.only_inbox(&context.scope)?;
    let inboxd = Command::for_database(&context.database);

    let mut saving = Saving::default();
    let earlier = describe_earlier_partitions(context, &inbox, day, now);
    saving.notes.extend(earlier);
    if !inbox.parent.takes_triggers() {
        let note = "Citus allows no trigger here, so a row that is deleted is not saved.";
        saving.notes.push(note.into());
        return Ok(saving);
    }
    let partitions = inbox.partitions_that_must_save();
    for partition in partitions.filter(|it| it.range.overlaps(day.into())) {
        let first_day = partition.range.day().unwrap_or(day);
        saving.table = Some(inbox.object_names().saved_rows(first_day));
        if partition.is_saving() {
            continue;
        }
        if inbox.parent.objects.is_none() {
            let hint = format!("Run {} to see how to restore them", inboxd.with("status"));
            return Err(Error::refused("the inbox has lost its triggers", hint));
        }
        // Such a pause protects a subscriber, which would stop at the first row of a new table.
        if is_paused && partition.saved_rows.is_none() && inspect::publishes_new_tables(&inbox) {
            let cause = "maintenance is paused, and a publication would include the new table";
            let hint = format!("{}, and then repeat the hold", inboxd.advice_to_resume());
            return Err(Error::new(ErrorKind::Busy, cause).with_hint(hint));
        }

        let note = steps::describe_unsaved_rows(session, partition).await?;
        saving.notes.extend(note);
        let result = steps::apply(session, &Action::SaveHeldRows(partition.into()), &inbox).await;
        result.map_err(|error| match error.kind {
            ErrorKind::Busy => error.with_hint(inboxd.advice_to_hold(inbox.name(), day)),
            _ => error,
        })?;
    }
    if saving.table.is_none() {
        let cause = "somebody has released or removed it meanwhile";
        return Err(Error::new(ErrorKind::Busy, cause));
    }
    Ok(saving)
}

/// Ends the hold on a day, and restarts its `removal_delay`. Rows are no longer saved, and those
/// that were stay as long as the partition.
pub(crate) async fn release(context: &Context, day: Day) -> Result<Done> {
    retries::repeat_command(|| try_to_release(context, day), Error::is_contended).await
}

async fn try_to_release(context: &Context, day: Day) -> Result<Done> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let now = catalog::server_state(&mut session).await?.now;

    let mut statements = Vec::new();
    let mut saves_to_other_table = false;
    let partitions = inbox.partitions.iter();
    for partition in partitions.filter(|it| it.range.overlaps(day.into())) {
        let mut holds = partition.holds();
        if holds.remove(&day).is_none() {
            continue;
        }
        let is_last = holds.is_empty();
        // A partition that is lost, or has lost its comment, is held only by its saved rows.
        if let Some(mut marker) = partition.marker.clone() {
            marker.holds = holds;
            marker.has_saved_rows &= !is_last;
            statements.extend(change_holds_sql(&inbox, partition, &marker, now));
        }
        if is_last && let Some(first_day) = partition.range.day() {
            statements.push(saved_rows::release_sql(&inbox, partition, first_day));
            saves_to_other_table |= partition.saved_rows.is_none();
        }
    }
    if statements.is_empty() {
        return Err(Error::not_found(format!(
            "{name} has no retention hold for {day}"
        )));
    }

    statements.push(context.event_sql(Some(name), format!("release {name} {day}")));
    session.execute_as(&inbox.parent.owner, statements).await?;

    // A table that has another owner cannot be marked as released, so its trigger has to go now.
    if saves_to_other_table {
        let observation = context.observe(&mut session).await?;
        let inbox = observation.only_inbox(&context.scope)?;
        if let Err(error) = steps::remove_hold_triggers(&mut session, &inbox).await {
            tracing::warn!("the next maintenance run completes the release: {error}");
        }
    }
    let text = format!("Released the retention hold on the partition of {name} for {day}.");
    Ok(Done::new(name, text))
}

/// Refuses a day that is too old to be in the adopted table.
fn require_plausible_day(adopted: &Partition, day: Day) -> Result<()> {
    if let Some(last_day) = adopted.range.day()
        && day < last_day.plus(-MAX_AGE_DAYS)
    {
        let message = format!("{day} is more than 10 years ago, and no inbox keeps rows that long");
        let hint = format!(
            "To keep the whole adopted table {}, place the hold on {last_day} instead",
            adopted.name
        );
        return Err(Error::not_found(message).with_hint(hint));
    }
    Ok(())
}

/// Returns each partition that can contain rows of the day, with its marker. It omits the
/// partitions without a marker, because inboxd never removes them.
fn marked_partitions(
    inbox: &Inbox,
    day: Day,
) -> impl Iterator<Item = (&Partition, PartitionMarker)> {
    inbox
        .partitions
        .iter()
        .filter(move |partition| partition.range.overlaps(day.into()))
        .filter_map(|partition| Some((partition, partition.marker.clone()?)))
}

/// The statements that store a marker whose holds have changed, and restart the partition's
/// `removal_delay`, so that a released partition is not removed at once.
fn change_holds_sql(
    inbox: &Inbox,
    partition: &Partition,
    marker: &PartitionMarker,
    now: DateTime<Utc>,
) -> [Sql; 2] {
    let released_at = marker.holds.is_empty().then_some(now);
    let expiry = expiry_after_hold(partition, inbox.removal_rules(), released_at);
    [
        comments::replace_marker_sql(partition, marker),
        partitions::set_expiry_sql(inbox, &partition.name, expiry),
    ]
}
