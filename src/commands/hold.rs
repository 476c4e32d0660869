//! `inboxd hold` and `inboxd release`: keep a day beyond its retention, and let it expire again.
//!
//! A hold is stored in the comment of its partition. The transaction that drops a partition reads
//! that comment under a lock. So a hold either fails, or keeps the day.

use crate::{
    error::{Error, Result},
    inbox::{Day, PartitionMarker, QualifiedName},
    postgres::{ddl::comments, store::partitions},
    run::Context,
};

/// Returns the name of the inbox.
pub(crate) async fn hold(context: &Context, day: Day) -> Result<QualifiedName> {
    let add = |marker: &mut PartitionMarker| {
        marker.holds.insert(day, context.audit.reason.clone());
        true
    };
    change_markers(
        context,
        day,
        "hold",
        add,
        "has no partition that inboxd would remove",
    )
    .await
}

/// Returns the name of the inbox. The removal delay of the day begins again.
pub(crate) async fn release(context: &Context, day: Day) -> Result<QualifiedName> {
    let remove = |marker: &mut PartitionMarker| marker.holds.remove(&day).is_some();
    change_markers(context, day, "release", remove, "is not on hold").await
}

/// Changes the markers of a day's partitions. Fails with `refusal` unless `change` returns true for
/// one of them.
async fn change_markers(
    context: &Context,
    day: Day,
    verb: &str,
    change: impl Fn(&mut PartitionMarker) -> bool,
    refusal: &str,
) -> Result<QualifiedName> {
    let (mut session, inbox) = context.open_inbox().await?;
    let (name, mut statements) = (inbox.name(), Vec::new());
    for partition in &inbox.partitions {
        if let Some(mut marker) = partition.marker.clone()
            && partition.range.overlaps(day.into())
            && change(&mut marker)
        {
            statements.push(comments::replace_marker(partition, &marker));
            statements.push(partitions::restart_removal_delay(&inbox, &partition.name));
        }
    }
    if statements.is_empty() {
        return Err(Error::not_found(format!("{day} of {name} {refusal}")));
    }
    statements.push(context.event(Some(name), format!("{verb} {name} {day}")));
    session.execute_as(&inbox.parent.owner, statements).await?;
    Ok(name.clone())
}
