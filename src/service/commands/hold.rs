//! `inboxd hold` and `inboxd release`: keep a partition beyond its retention, and let it expire
//! again.
//!
//! A hold is stored in the partition's comment, which the dropping transaction reads under a lock.
//! So a hold that races with a drop either fails or saves the partition.
//!
//! The trigger that saves the partition's rows needs a stronger lock. Both commands try to change
//! it afterwards, and leave that to a run if they cannot.

use chrono::{DateTime, Utc};

use crate::service::{
    error::{Error, Result},
    inbox::{Bound, Day, Inbox, Partition, PartitionMarker, QualifiedName},
    inspect,
    plan::{self, expiry_after_hold},
    postgres::{
        Session, Sql, catalog,
        ddl::{comments, saved_rows},
        steps,
        store::partitions,
    },
    run::Context,
};

/// An adopted table has no first day, and nothing records the age of its rows. A day that is older
/// than the longest retention, 10 years, is taken for a mistake.
const MAX_AGE_DAYS: i64 = 3660;

pub(crate) struct Hold {
    pub(crate) inbox: QualifiedName,
    /// The adopted table, if the day is part of it. The hold then keeps all of that table.
    pub(crate) adopted_table: Option<QualifiedName>,
    pub(crate) reason: String,
    /// The reason of an earlier hold on the day, if the new reason has replaced it.
    pub(crate) replaced_reason: Option<String>,
    /// The table that saves the rows which leave the partition. `None` if the inbox can have no
    /// triggers, and an error if a run has yet to create the table or its trigger.
    pub(crate) saved_rows: Result<Option<QualifiedName>>,
}

/// Keeps a day's partition until it is released. Fails if inboxd would not remove that partition.
pub(crate) async fn hold(context: &Context, day: Day) -> Result<Hold> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let now = catalog::server_state(&mut session).await?.now;

    let mut statements = Vec::new();
    let mut hold = Hold {
        inbox: name.clone(),
        adopted_table: None,
        reason: String::new(),
        replaced_reason: None,
        saved_rows: Ok(None),
    };
    for (partition, mut marker) in marked_partitions(&inbox, day) {
        // Only an adopted table has no lower bound.
        let is_adopted = partition.range.from == Bound::Min;
        if is_adopted {
            require_plausible_day(partition, day)?;
            hold.adopted_table = Some(partition.name.clone());
        }
        let reason = marker.holds.entry(day).or_default();
        hold.replaced_reason = context.audit.replace_reason(reason);
        hold.reason = reason.clone();
        statements.extend(change_holds_sql(&inbox, partition, &marker, now));
    }
    if statements.is_empty() {
        return Err(Error::not_found(format!(
            "there is nothing to hold: {name} has no partition for {day}, or has one that inboxd \
             will never remove"
        )));
    }

    statements.push(context.event_sql(Some(name), format!("hold {name} {day}")));
    session.execute_as(&inbox.parent.owner, statements).await?;
    hold.saved_rows = begin_saving(context, &mut session, day).await;
    Ok(hold)
}

/// Creates the table and the trigger for a held day, and returns the table's name.
async fn begin_saving(
    context: &Context,
    session: &mut Session,
    day: Day,
) -> Result<Option<QualifiedName>> {
    let observation = context.observe(session).await?;
    let is_paused = observation.pause.is_some();
    let inbox = observation.only_inbox(&context.scope)?;
    for step in plan::save_held_rows(&inbox) {
        if !step
            .target()
            .is_some_and(|it| it.range.overlaps(day.into()))
        {
            continue;
        }
        // Such a pause protects a subscriber, which would stop at the first row of a new table.
        if is_paused && inspect::publishes_new_tables(&inbox) {
            return Err(Error::invalid(
                "maintenance is paused, and a publication would include the new table",
            ));
        }
        steps::apply(session, &step.action, &inbox).await?;
    }

    let first_day = marked_partitions(&inbox, day).find_map(|(it, _)| it.range.day());
    let can_save = inbox.parent.objects.is_some() && inbox.parent.takes_triggers();
    let table = first_day.map(|day| inbox.object_names().saved_rows(day));
    Ok(table.filter(|_| can_save))
}

/// Ends the hold on a day, restarts its `removal_delay`, and removes its saved rows. Returns the
/// name of the inbox.
pub(crate) async fn release(context: &Context, day: Day) -> Result<QualifiedName> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let now = catalog::server_state(&mut session).await?.now;

    let mut statements = Vec::new();
    let partitions = inbox.partitions.iter();
    for partition in partitions.filter(|it| it.is_held() && it.range.overlaps(day.into())) {
        // A partition that is lost, or has lost its comment, is held only by its saved rows.
        if let Some(mut marker) = partition.marker.clone() {
            if marker.holds.remove(&day).is_none() {
                continue;
            }
            statements.extend(change_holds_sql(&inbox, partition, &marker, now));
            if !marker.holds.is_empty() {
                continue;
            }
        }
        statements.extend(saved_rows::release_sql(&inbox, partition));
    }
    if statements.is_empty() {
        return Err(Error::not_found(format!(
            "{name} has no retention hold for {day}"
        )));
    }

    statements.push(context.event_sql(Some(name), format!("release {name} {day}")));
    session.execute_as(&inbox.parent.owner, statements).await?;
    if let Err(error) = remove_saved_rows(context, &mut session).await {
        tracing::info!("The next maintenance run removes the saved rows, because of: {error}");
    }
    Ok(name.clone())
}

/// Removes the released rows, unless a run has to make sure that this cancels no standby's dump.
async fn remove_saved_rows(context: &Context, session: &mut Session) -> Result<()> {
    let observation = context.observe(session).await?;
    if observation.waits_for_standbys() {
        return Ok(());
    }
    let inbox = observation.only_inbox(&context.scope)?;
    steps::remove_saved_rows(session, &inbox).await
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
