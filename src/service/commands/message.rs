//! `inboxd message`: finds a message, or deletes it so that its next delivery is processed again.
//!
//! The operator identifies the message by one value for each key column, in the key's order.

use uuid::Uuid;

use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::{Inbox, QualifiedName, time_of_uuid},
    postgres::{
        Event, EventKind, Session,
        messages::{self, Deletion, Message},
    },
    run::Context,
};

/// Returns the message from each inbox that contains it. Fails if no inbox does.
pub(crate) async fn find(context: &Context, key: &[String]) -> Result<Vec<Message>> {
    let mut session = context.database.connect().await?;
    let found = search_inboxes(&mut session, context, key).await?;
    Ok(found.into_iter().map(|(_, message)| message).collect())
}

/// Deletes the message, and returns the name of the inbox that contained it. Fails unless exactly
/// one inbox has the message, or if a transaction is processing it.
pub(crate) async fn forget(context: &Context, key: &[String]) -> Result<QualifiedName> {
    let mut session = context.database.connect().await?;
    let found = search_inboxes(&mut session, context, key).await?;
    let [(inbox, _)] = &found[..] else {
        let names: Vec<_> = found.iter().map(|(inbox, _)| inbox.name()).collect();
        return Err(Error::invalid(format!(
            "this message is in several inboxes ({}): specify one of them",
            format::list(&names)
        )));
    };

    let name = inbox.name();
    let description = format!("forget {name} {}", format::tuple(key));
    let event = Event::new(EventKind::Command, Some(name), description).by(&context.audit);
    match messages::delete(&mut session, inbox, key, event.insert_sql()).await? {
        Deletion::Deleted => Ok(name.clone()),
        Deletion::NotFound => Err(unknown_message_error()),
        Deletion::InProgress => Err(Error::new(
            ErrorKind::InProgress,
            "a transaction is currently processing this message: try again later",
        )),
    }
}

/// Searches the inboxes whose key can have these values. Returns each inbox that has the message,
/// with that message. Fails as invalid if the values fit no inbox's key, and as not found if no
/// inbox has the message.
async fn search_inboxes(
    session: &mut Session,
    context: &Context,
    key: &[String],
) -> Result<Vec<(Inbox, Message)>> {
    let observation = context.observe(session).await?;
    let inboxes = match context.scope.only {
        Some(_) => vec![observation.only_inbox(&context.scope)?],
        None => observation.inboxes,
    };
    let inbox_count = inboxes.len();

    let mut found = Vec::new();
    let mut mismatches = Vec::new();
    let mut rejections = Vec::new();
    for inbox in inboxes {
        match search_inbox(session, &inbox, key).await? {
            Search::Found(message) => found.push((inbox, message)),
            Search::NotFound => rejections.extend(explain_rejection(&inbox, key)),
            Search::KeyMismatch => mismatches.push(explain_mismatch(&inbox, key)),
        }
    }

    let fits_no_key = inbox_count > 0 && mismatches.len() == inbox_count;
    if fits_no_key {
        return Err(Error::invalid(format::list(&mismatches)));
    }
    if !found.is_empty() {
        return Ok(found);
    }
    if rejections.is_empty() {
        return Err(unknown_message_error());
    }
    Err(Error::not_found(format!(
        "no message with this key was found. {} See docs/uuidv7.md",
        rejections.join(" ")
    )))
}

/// Says that a UUIDv7 inbox has no partition for this key. `None` if the inbox would accept it.
fn explain_rejection(inbox: &Inbox, values: &[String]) -> Option<String> {
    let id_column = inbox.parent.range_column.as_ref()?;
    let mut pairs = inbox.key.columns.iter().zip(values);
    let (_, id) = pairs.find(|(column, _)| column.name == *id_column)?;
    let generated_at = time_of_uuid(id.parse().ok()?)?;

    // A default partition has no bounds to compare, but its constraints may reject the id.
    let verb = if inbox.parent.default_partition().is_some() {
        "may"
    } else {
        "would"
    };
    (!inbox.accepts_messages(generated_at)).then(|| {
        format!(
            "Its insert into {} {verb} fail, because there is no partition for the time in its \
             id, {}.",
            inbox.name(),
            format::timestamp(generated_at)
        )
    })
}

/// Says why the values cannot be a key of this inbox. It quotes none, as one may be a misplaced
/// secret.
fn explain_mismatch(inbox: &Inbox, values: &[String]) -> String {
    let columns = &inbox.key.columns;
    let mut pairs = columns.iter().zip(values);
    let no_uuid = pairs.find(|(column, value)| column.is_uuid() && Uuid::parse_str(value).is_err());

    let reason = if columns.len() != values.len() {
        format!("it needs {}", format::count(columns.len(), "value"))
    } else if let Some((column, _)) = no_uuid {
        format!("the value for {} is not a UUID", column.name)
    } else {
        let types: Vec<_> = columns.iter().map(|column| &column.declared_type).collect();
        format!("a value does not fit its type {}", format::tuple(&types))
    };
    format!(
        "the message key of {} is {}, and {reason}",
        inbox.name(),
        inbox.key
    )
}

enum Search {
    Found(Message),
    NotFound,
    /// The number or the types of the values do not fit the inbox's key.
    KeyMismatch,
}

async fn search_inbox(session: &mut Session, inbox: &Inbox, key: &[String]) -> Result<Search> {
    if inbox.key.columns.len() != key.len() {
        return Ok(Search::KeyMismatch);
    }
    match messages::find(session, inbox, key).await {
        Ok(Some(message)) => Ok(Search::Found(message)),
        Ok(None) => Ok(Search::NotFound),
        // The server could not convert a value to the type of its key column.
        Err(error) if error.kind == ErrorKind::InvalidData => Ok(Search::KeyMismatch),
        Err(error) => Err(error),
    }
}

fn unknown_message_error() -> Error {
    Error::not_found(
        "no message with this key was found: its next delivery will be processed as a new message",
    )
}
