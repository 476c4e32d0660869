//! `inboxd acknowledge`: accepts that the messages of a day are lost, or that the readers of a
//! publication cope with the inbox. Either ends a problem.

use super::policy::no_policy;
use crate::{
    inbox::{Audit, Day, Identifier, PartitionMarker, Stage},
    inspect::Inbox,
    postgres::{
        Role, Script, Session, catalog,
        ddl::comments,
        store::{events, partitions},
    },
    run::CommandError,
};

/// A detached day is left to its owner.
pub(crate) async fn acknowledge(
    session: &mut Session,
    inbox: &Inbox,
    days: &[Day],
    audit: &Audit,
) -> Result<(), CommandError> {
    let now = catalog::server_state(session).await?.now;
    let name = inbox.name();
    let mut statements = Vec::new();
    for day in days {
        if !inbox
            .lost(now)
            .any(|lost| lost.range.overlaps((*day).into()))
        {
            return Err(CommandError::NotFound(format!(
                "{day} of {name} is not lost"
            )));
        }
        statements.push(events::command(
            audit,
            Some(name),
            &format!("acknowledge {name} {day}"),
        ));
    }
    for lost in inbox.lost(now) {
        if !days.iter().any(|day| lost.range.overlaps((*day).into())) {
            continue;
        }
        let forget = partitions::delete_lost(inbox, lost);
        match (lost.stage, lost.marker.clone()) {
            (Stage::Attached, Some(marker)) => {
                let marker = PartitionMarker {
                    is_damaged: false,
                    ..marker
                };
                statements.push(comments::replace_marker(
                    &lost.name,
                    lost.comment.as_deref(),
                    &marker,
                ));
            }
            (Stage::Detaching(_), _) => {
                let text = format!("{} is not lost: `inboxd run` attaches it again", lost.name);
                return Err(CommandError::Invalid(text));
            }
            (Stage::Detached(_), Some(_)) => {
                statements.extend([comments::unmark(&lost.name), forget])
            }
            _ => statements.push(forget),
        }
    }
    let script = Script::transaction(Role::owner_or_login(&inbox.table.owner), statements);
    Ok(session.execute(&script).await?)
}

pub(crate) async fn acknowledge_publication(
    session: &mut Session,
    inbox: Inbox,
    publication: &Identifier,
    audit: &Audit,
) -> Result<(), CommandError> {
    let name = inbox.name().clone();
    let mut publications = inbox.table.publications.iter();
    if !publications.any(|one| one.name == *publication) {
        let text = format!("no publication {publication} includes {name}");
        return Err(CommandError::NotFound(text));
    }
    // The explicit settings of this process are not stored along with it.
    let mut stored = inbox
        .table
        .stored_policy()
        .ok_or_else(|| no_policy(&name))?;
    stored.acknowledged_publications.insert(publication.clone());
    let text = format!("acknowledge the publication {publication} of {name}");
    let statements = vec![
        comments::replace_policy(&inbox.table, &stored),
        events::command(audit, Some(&name), &text),
    ];
    let script = Script::transaction(Role::owner(&inbox.table.owner), statements);
    Ok(session.execute(&script).await?)
}
