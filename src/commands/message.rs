//! `inboxd message`: finds a message, or forgets it so that its next delivery is processed again.

use crate::{
    format,
    inbox::{Audit, QualifiedName},
    inspect::Inbox,
    postgres::{
        ErrorKind, Session,
        messages::{self, Deletion, Message},
        store::events,
    },
    run::{CommandError, Observation},
};

/// A message as an operator names it.
pub(crate) struct Search {
    /// A value for each column of the key, in their order.
    pub(crate) key: Vec<String>,
    /// `None` for all inboxes whose key takes these values.
    pub(crate) inbox: Option<QualifiedName>,
}

/// Returns the message from each inbox that has it, and at least one.
pub(crate) async fn find(
    session: &mut Session,
    observation: Observation,
    search: &Search,
) -> Result<Vec<Message>, CommandError> {
    let found = locate(session, observation, search).await?;
    Ok(found.into_iter().map(|(_, message)| message).collect())
}

pub(crate) async fn forget(
    session: &mut Session,
    observation: Observation,
    search: &Search,
    audit: &Audit,
) -> Result<QualifiedName, CommandError> {
    let found = locate(session, observation, search).await?;
    let [(inbox, _)] = &found[..] else {
        let names = format::list(&Vec::from_iter(found.iter().map(|(inbox, _)| inbox.name())));
        return Err(CommandError::Invalid(format!(
            "{names} have this message: name one inbox"
        )));
    };
    let event = events::command(
        audit,
        Some(inbox.name()),
        &format!("forget {} {}", inbox.name(), format::tuple(&search.key)),
    );
    match messages::delete(session, inbox, &search.key, event).await? {
        Deletion::Deleted => Ok(inbox.name().clone()),
        Deletion::NotFound => Err(unknown()),
        Deletion::InProgress => Err(CommandError::InProgress),
    }
}

async fn locate(
    session: &mut Session,
    observation: Observation,
    search: &Search,
) -> Result<Vec<(Inbox, Message)>, CommandError> {
    let inboxes = match &search.inbox {
        Some(name) => vec![observation.choose(Some(name))?],
        None => observation.inboxes,
    };
    let keys = Vec::from_iter(
        inboxes
            .iter()
            .map(|inbox| format!("{} has {}", inbox.name(), inbox.key)),
    );
    let (mut found, mut fits) = (Vec::new(), inboxes.is_empty());
    for inbox in inboxes
        .into_iter()
        .filter(|inbox| inbox.key.columns.len() == search.key.len())
    {
        match messages::find(session, &inbox, &search.key).await {
            Err(error) if error.kind == ErrorKind::InvalidData => continue,
            result => found.extend(result?.map(|message| (inbox, message))),
        }
        fits = true;
    }
    if !fits {
        return Err(CommandError::Invalid(format!(
            "the number or the types of the values fit no key: {}",
            format::list(&keys)
        )));
    }
    if found.is_empty() {
        Err(unknown())
    } else {
        Ok(found)
    }
}

fn unknown() -> CommandError {
    CommandError::NotFound("this message is unknown: its next delivery is processed".into())
}
