//! `inboxd message`: finds a message, or deletes it so that its next delivery is processed again.
//!
//! The operator identifies the message by one value for each key column, in the key's order.

use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::QualifiedName,
    inspect::Inbox,
    postgres::{
        Session,
        messages::{self, Deletion, Message},
    },
    run::Context,
};

/// Returns the message from each inbox that contains it. Fails if no inbox does.
pub(crate) async fn find(context: &Context, key: &[String]) -> Result<Vec<Message>> {
    let found = locate(&mut context.database.connect().await?, context, key).await?;
    Ok(found.into_iter().map(|(_, message)| message).collect())
}

/// Deletes the message, and returns the name of the inbox that contained it.
pub(crate) async fn forget(context: &Context, key: &[String]) -> Result<QualifiedName> {
    let mut session = context.database.connect().await?;
    let found = locate(&mut session, context, key).await?;
    let [(inbox, _)] = &found[..] else {
        let names = format::list(&Vec::from_iter(found.iter().map(|(inbox, _)| inbox.name())));
        return Err(Error::invalid(format!(
            "{names} have this message: name one inbox"
        )));
    };
    let name = inbox.name();
    let event = context.event(Some(name), format!("forget {name} {}", format::tuple(key)));
    match messages::delete(&mut session, inbox, key, event).await? {
        Deletion::Deleted => Ok(name.clone()),
        Deletion::NotFound => Err(unknown()),
        Deletion::InProgress => Err(Error::new(
            ErrorKind::InProgress,
            "a transaction is processing this message: try again later",
        )),
    }
}

async fn locate(
    session: &mut Session,
    context: &Context,
    key: &[String],
) -> Result<Vec<(Inbox, Message)>> {
    let observation = context.observe(session).await?;
    let inboxes = match context.scope.only {
        Some(_) => vec![observation.only_inbox(&context.scope)?],
        None => observation.inboxes,
    };
    let (mut found, mut other_keys, searched) = (Vec::new(), Vec::new(), inboxes.len());
    for inbox in inboxes {
        if inbox.key.columns.len() == key.len() {
            match messages::find(session, &inbox, key).await {
                Err(error) if error.kind == ErrorKind::InvalidData => {}
                result => {
                    found.extend(result?.map(|message| (inbox, message)));
                    continue;
                }
            }
        }
        other_keys.push(format!("the key of {} is {}", inbox.name(), inbox.key));
    }
    if searched > 0 && other_keys.len() == searched {
        let keys = format::list(&other_keys);
        let text = format!("{keys}: give one value of the right type for each column");
        return Err(Error::invalid(text));
    }
    Some(found)
        .filter(|found| !found.is_empty())
        .ok_or_else(unknown)
}

fn unknown() -> Error {
    Error::not_found("this message is unknown: its next delivery will be processed")
}
