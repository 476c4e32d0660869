//! `inboxd hold` and `inboxd release`: keep a partition beyond its retention, and let it expire
//! again.
//!
//! A hold is stored in the partition's comment, which the dropping transaction reads under a lock.
//! So a hold that races with a drop either fails or saves the partition.

use chrono::{DateTime, Utc};

use crate::service::{
    error::{Error, Result},
    inbox::{Bound, Day, Inbox, Partition, PartitionMarker, QualifiedName},
    plan::expiry_after_hold,
    postgres::{Sql, catalog, ddl::comments, store::partitions},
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
    Ok(hold)
}

/// Ends the hold on a day and restarts its `removal_delay`. Returns the name of the inbox.
pub(crate) async fn release(context: &Context, day: Day) -> Result<QualifiedName> {
    let (mut session, inbox) = context.open_inbox().await?;
    let name = inbox.name();
    let now = catalog::server_state(&mut session).await?.now;

    let mut statements = Vec::new();
    for (partition, mut marker) in marked_partitions(&inbox, day) {
        if marker.holds.remove(&day).is_some() {
            statements.extend(change_holds_sql(&inbox, partition, &marker, now));
        }
    }
    if statements.is_empty() {
        return Err(Error::not_found(format!(
            "{name} has no retention hold for {day}"
        )));
    }

    statements.push(context.event_sql(Some(name), format!("release {name} {day}")));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(name.clone())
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
