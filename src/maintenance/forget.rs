//! `inboxd message`: finds a message, or forgets it so that its next delivery is processed again.

use uuid::Uuid;

use super::CommandError;
use crate::{
    inbox::Inbox,
    postgres::{
        Session,
        messages::{self, Deletion, Message},
        store::events::{self, Audit},
    },
};

pub(crate) async fn find(
    session: &mut Session,
    inbox: &Inbox,
    id: Uuid,
) -> Result<Message, CommandError> {
    messages::find(session, inbox, id)
        .await?
        .ok_or_else(|| unknown(inbox, id))
}

pub(crate) async fn forget(
    session: &mut Session,
    inbox: &Inbox,
    id: Uuid,
    audit: &Audit,
) -> Result<(), CommandError> {
    let event = events::insert(audit, &format!("forget {} {id}", inbox.name()));
    match messages::delete(session, inbox, id, event).await? {
        Deletion::Deleted => Ok(()),
        Deletion::NotFound => Err(unknown(inbox, id)),
        Deletion::InProgress => Err(CommandError::InProgress),
    }
}

fn unknown(inbox: &Inbox, id: Uuid) -> CommandError {
    CommandError::NotFound(format!(
        "{} does not know message {id}: its next delivery is processed",
        inbox.name()
    ))
}
