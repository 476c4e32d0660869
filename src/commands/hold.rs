//! `inboxd hold` and `inboxd release`: keeps a day beyond its retention.
//!
//! A hold is part of its partition's comment. The transaction that drops a partition reads that
//! comment under a lock, so a hold either fails or keeps the day.

use crate::{
    inbox::{Audit, Day, PartitionMarker},
    inspect::Inbox,
    postgres::{
        Role, Script, Session,
        ddl::comments,
        store::{events, partitions},
    },
    run::CommandError,
};

pub(crate) async fn hold(
    session: &mut Session,
    inbox: &Inbox,
    day: Day,
    audit: &Audit,
) -> Result<(), CommandError> {
    let add = |marker: &mut PartitionMarker| {
        marker.holds.insert(day, audit.reason.clone());
        true
    };
    let script = change_markers(inbox, day, "hold", audit, add).ok_or_else(|| {
        CommandError::NotFound(format!(
            "{day} of {} has no partition that inboxd would remove",
            inbox.name()
        ))
    })?;
    Ok(session.execute(&script).await?)
}

/// Ends a hold. The removal delay of its partition begins again.
pub(crate) async fn release(
    session: &mut Session,
    inbox: &Inbox,
    day: Day,
    audit: &Audit,
) -> Result<(), CommandError> {
    let remove = |marker: &mut PartitionMarker| marker.holds.remove(&day).is_some();
    let script = change_markers(inbox, day, "release", audit, remove).ok_or_else(|| {
        CommandError::NotFound(format!("{day} of {} is not on hold", inbox.name()))
    })?;
    Ok(session.execute(&script).await?)
}

/// Changes the markers of a day's partitions. `None` if `change` returns false for all of them.
fn change_markers(
    inbox: &Inbox,
    day: Day,
    verb: &str,
    audit: &Audit,
    change: impl Fn(&mut PartitionMarker) -> bool,
) -> Option<Script> {
    let mut statements = Vec::new();
    for partition in inbox
        .partitions
        .iter()
        .filter(|partition| partition.range.overlaps(day.into()))
    {
        let Some(old) = &partition.marker else {
            continue;
        };
        let mut new = old.clone();
        if change(&mut new) {
            statements.push(comments::replace_marker(
                &partition.name,
                partition.comment.as_deref(),
                &new,
            ));
            statements.push(partitions::restart_removal_delay(inbox, &partition.name));
        }
    }
    if statements.is_empty() {
        return None;
    }
    statements.push(events::command(
        audit,
        Some(inbox.name()),
        &format!("{verb} {} {day}", inbox.name()),
    ));
    Some(Script::transaction(
        Role::owner(&inbox.table.owner),
        statements,
    ))
}
