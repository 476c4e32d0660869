//! `inboxd hold` and `inboxd release`: keep a day beyond its retention, and let it expire again.
//!
//! A hold is stored in the partition's comment, which the dropping transaction reads under a lock.
//! So a hold that races with a drop either fails or saves the partition.

use crate::service::{
    error::{Error, Result},
    inbox::{Day, PartitionMarker, QualifiedName},
    postgres::{ddl::comments, store::partitions},
    run::Context,
};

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

/// Ends the hold on a day and restarts its `removal_delay`. Returns the name of the inbox.
pub(crate) async fn release(context: &Context, day: Day) -> Result<QualifiedName> {
    let remove = |marker: &mut PartitionMarker| marker.holds.remove(&day).is_some();
    change_markers(context, day, "release", remove, "is not on hold").await
}

/// Applies `change` to inboxd's comment on each partition of a day, and returns the inbox's name.
/// Fails with the message `refusal` if `change` returns false for all of them.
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
