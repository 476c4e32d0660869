//! `inboxd message`: finds a message, or deletes it so that its next delivery is processed again.
//!
//! The operator identifies the message by one value for each key column, in the key's order.

use std::{collections::BTreeMap, fmt, iter::zip};

use chrono::{DateTime, Utc};
use serde::Serialize;
use uuid::{Uuid, Version, fmt::Hyphenated};

use super::wording::Description;
use crate::consumer::MessageId;
use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::{Bound, Defect, Inbox, Partition, PartitionBy, QualifiedName, Stage, time_of_uuid},
    postgres::{
        Event, EventKind, Session,
        messages::{self, Message, SavedCopy},
        retries,
    },
    run::{Context, Observation, command::Command},
};

pub(crate) const FORGET: Description = Description {
    summary: "Delete the message from its inbox",
    effect: "Its next delivery is then processed again. Every row of the message is deleted, as \
        are the copies that a released retention hold has saved.",
};

const FOUND_BY_HASH: &str = "The id is not a UUID, so inboxd has looked up its hash, which is what \
    the Rust library stores.";

const NOT_FOUND: &str = "no message with this key was found";

const UNKNOWN_MESSAGE: &str =
    "no message with this key was found: its next delivery will be processed as a new message";

const IN_PROGRESS: &str = "a transaction is currently processing this message, or has locked a \
    table that stores it: try again later";

struct Found {
    inbox: Inbox,
    /// The key as it is stored.
    key: Vec<String>,
    /// There is at least one.
    rows: Vec<Message>,
}

/// A message that has been deleted.
#[derive(Serialize)]
pub(crate) struct Forgotten {
    inbox: QualifiedName,
    #[serde(rename = "forgotten")]
    key: Vec<String>,
    rows: usize,
    note: Option<String>,
}

impl fmt::Display for Forgotten {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Deleted the message from {}", self.inbox)?;
        if self.rows > 1 {
            write!(f, ", where it had {} rows", self.rows)?;
        }
        write!(f, ". Its next delivery will be processed again.")?;
        match &self.note {
            Some(note) => write!(f, "\n{note}"),
            None => Ok(()),
        }
    }
}

/// Returns the message's rows from each inbox that contains it. Fails if no inbox does.
pub(crate) async fn find(context: &Context, key: &[String]) -> Result<Vec<Message>> {
    let mut session = context.database.connect().await?;
    let found = search_inboxes(&mut session, context, key).await?;
    Ok(found.into_iter().flat_map(|found| found.rows).collect())
}

/// Fails with the error with which [`forget`] would refuse the message. It changes nothing.
pub(crate) async fn check_forgettable(context: &Context, key: &[String]) -> Result<()> {
    let mut session = context.database.connect().await?;
    find_forgettable(&mut session, context, key).await.map(drop)
}

/// Returns the message, and the tables that have a saved copy of it. Fails unless exactly one inbox
/// has the message, or if one of its rows or copies is held.
async fn find_forgettable(
    session: &mut Session,
    context: &Context,
    key: &[String],
) -> Result<(Found, Vec<SavedCopy>)> {
    let mut found = search_inboxes(session, context, key).await?;
    if found.len() > 1 {
        let names: Vec<_> = found.iter().map(|found| found.inbox.name()).collect();
        return Err(Error::invalid(format!(
            "this message is in several inboxes ({}): specify one of them",
            format::list(&names)
        )));
    }

    let found = found.remove(0);
    let copies = messages::find_saved_copies(session, &found.inbox, &found.key).await?;
    for row in &found.rows {
        refuse_held_message(context, &found.inbox, row, &copies)?;
    }
    Ok((found, copies))
}

/// Deletes the message and its saved copies. Fails if a transaction keeps processing it.
pub(crate) async fn forget(context: &Context, key: &[String]) -> Result<Forgotten> {
    if context.audit.reason.is_none() {
        return Err(Error::invalid("a reason is required to delete a message"));
    }
    match retries::repeat_command(|| try_to_forget(context, key), Error::is_contended).await {
        Err(error) if error.is_contended() => Err(Error::new(ErrorKind::InProgress, IN_PROGRESS)),
        result => result,
    }
}

/// Each attempt checks the holds, because a redelivery may have moved the message meanwhile.
async fn try_to_forget(context: &Context, key: &[String]) -> Result<Forgotten> {
    let session = &mut context.database.connect().await?;
    let (found, copies) = find_forgettable(session, context, key).await?;
    let inbox = &found.inbox;
    let name = inbox.name();
    let description = format!("forget {name} {}", format::tuple(key));
    let event = Event::new(EventKind::Command, Some(name), description).by(&context.audit);
    let rows = found.rows.len();
    messages::delete(
        session,
        inbox,
        &found.key,
        rows,
        &copies,
        event.insert_sql(),
    )
    .await?;

    let mut notes = Vec::from_iter(found.rows[0].note.clone());
    notes.extend(copies.iter().filter(|copy| !copy.is_certain).map(|copy| {
        format!(
            "A row in {} may be a copy, but it stays, because the inbox's columns have changed.",
            copy.saved.table
        )
    }));
    Ok(Forgotten {
        inbox: name.clone(),
        key: key.to_vec(),
        rows,
        note: (!notes.is_empty()).then(|| notes.join(" ")),
    })
}

fn refuse_held_message(
    context: &Context,
    inbox: &Inbox,
    message: &Message,
    copies: &[SavedCopy],
) -> Result<()> {
    // The table that stores the row may be one of an adopted table's own partitions.
    let mut leaves = inbox.parent.attachments.iter();
    let leaf = leaves.find(|it| it.name == message.partition);
    let has_message = |it: &Partition| {
        leaf.is_some_and(|leaf| leaf.partition == it.oid)
            || copies.iter().any(|copy| copy.saved.belongs_to(it.range))
    };
    let mut partitions = inbox.partitions.iter();
    match partitions.find(|it| it.is_held() && has_message(it)) {
        Some(partition) => Err(Error::invalid(format!(
            "this message is or was in the partition {}, which has a retention hold: release it \
             with {} first",
            partition.name,
            Command::for_database(&context.database).release(&partition.name)
        ))),
        None => Ok(()),
    }
}

/// Searches the inboxes whose key can have these values. Fails as invalid if the values fit no
/// inbox's key, and as not found if no inbox has the message.
async fn search_inboxes(
    session: &mut Session,
    context: &Context,
    key: &[String],
) -> Result<Vec<Found>> {
    let observation = context.observe(session).await?;
    let now = observation.now;
    let unsearched = explain_unusable_tables(&observation);
    if unsearched.is_empty() {
        observation.require_inbox(&context.scope)?;
    }
    let inboxes = match context.scope.only {
        Some(_) => vec![observation.only_inbox(&context.scope)?],
        None => observation.inboxes,
    };

    let mut found = Vec::new();
    let mut mismatches = BTreeMap::<_, Vec<_>>::new();
    let mut fits_a_key = inboxes.is_empty();
    // Why a message that was not found must not be called a new one.
    let mut caveats = Vec::new();
    let mut searched = BTreeMap::<_, Vec<_>>::new();
    for inbox in inboxes {
        match search_inbox(session, &inbox, key).await? {
            Search::Found(key, rows) => found.push(Found { inbox, key, rows }),
            Search::NotFound => {
                fits_a_key = true;
                let losses = explain_losses(&inbox, key, now);
                if losses.is_none() {
                    let from = inbox.remembers_from(now);
                    searched.entry(from).or_default().push(inbox.name().clone());
                }
                caveats.extend(losses.into_iter().chain(explain_rejection(&inbox, key)));
            }
            Search::KeyMismatch => {
                let has_same_length = inbox.key.columns.len() == key.len();
                let kind = (explain_mismatch(&inbox, key), has_same_length);
                mismatches
                    .entry(kind)
                    .or_default()
                    .push(inbox.name().clone());
            }
        }
    }
    if !found.is_empty() {
        return Ok(found);
    }

    mismatches.retain(|(_, has_same_length), _| *has_same_length || !fits_a_key);
    let mismatches = mismatches.iter().map(|((mismatch, _), inboxes)| {
        format!("message key of {} is {mismatch}", format::list(inboxes))
    });
    if !fits_a_key {
        let text = Vec::from_iter(mismatches).join(". The ");
        let sentences = [vec![format!("the {text}")], unsearched].concat();
        return Err(Error::invalid(sentences.join(". ")));
    }
    caveats.extend(unsearched);
    caveats.extend(mismatches.map(|mismatch| format!("Note that the {mismatch}")));
    let mut sentences = vec![
        if caveats.is_empty() {
            UNKNOWN_MESSAGE
        } else {
            NOT_FOUND
        }
        .into(),
    ];
    sentences.extend(caveats);
    sentences.extend(
        searched
            .iter()
            .map(|(from, inboxes)| describe_memory(inboxes, *from)),
    );
    Err(Error::not_found(sentences.join(". ")))
}

/// Names each table that should be an inbox and cannot be searched, because it is missing or unfit.
fn explain_unusable_tables(observation: &Observation) -> Vec<String> {
    let tables = observation.unusable_tables.iter();
    tables
        .filter(|it| !matches!(it.defect, Defect::Lookalike(_)))
        .map(|it| format!("The search has left out {}: {}", it.name, it.defect))
        .collect()
}

/// Says how far back inboxes remember, because an expired message looks like an unknown one.
fn describe_memory(inboxes: &[QualifiedName], from: Bound) -> String {
    let inboxes = format::list(inboxes);
    match from.instant() {
        Some(from) => format!(
            "The messages of {inboxes} are remembered from {} on, and older ones may have expired",
            format::timestamp(from)
        ),
        None => format!("No message of {inboxes} has expired yet"),
    }
}

/// Names the detached and the lost partitions that could have the message. `None` if there is none.
fn explain_losses(inbox: &Inbox, values: &[String], now: DateTime<Utc>) -> Option<String> {
    let generated_at = partitioning_id(inbox, values).and_then(time_of_uuid);
    let lost = inbox.lost(now);
    let lost: Vec<_> = lost
        .filter(|it| generated_at.is_none_or(|time| it.range.contains(time)))
        .map(|it| match it.stage {
            Stage::Detaching(_) | Stage::Detached(_) => format!("{} (detached)", it.name),
            // An attached partition was truncated, or replaces one that was dropped.
            Stage::Attached | Stage::Gone => format!("{} (lost)", it.name),
        })
        .collect();
    (!lost.is_empty()).then(|| {
        format!(
            "It may be among the messages of {}, which {} no longer recognises. Its health status \
             has the remedy",
            format::list(&lost),
            inbox.name()
        )
    })
}

/// The id that chooses the message's partition. `None` unless this is a UUIDv7 inbox.
fn partitioning_id(inbox: &Inbox, values: &[String]) -> Option<Uuid> {
    let id_column = inbox.parent.range_column.as_ref()?;
    let mut pairs = inbox.key.columns.iter().zip(values);
    let (_, id) = pairs.find(|(column, _)| column.name == *id_column)?;
    id.trim().parse().ok()
}

/// Says that a UUIDv7 inbox has no partition for this key. `None` if the inbox would accept it.
fn explain_rejection(inbox: &Inbox, values: &[String]) -> Option<String> {
    let id = partitioning_id(inbox, values)?;
    // PostgreSQL chooses the partition by the first bits of any UUID, even if they are no time.
    let generated_at = time_of_uuid(id)?;
    if inbox.accepts_messages(generated_at) {
        return None;
    }

    // A default partition has no bounds to compare, but its constraints may reject the id.
    let verb = if inbox.parent.default_partition().is_some() {
        "may"
    } else {
        "would"
    };
    let cause = if id.get_version() == Some(Version::SortRand) {
        let time = format::timestamp(generated_at);
        format!("there is no partition for the time in its id, {time}")
    } else {
        "its id is not a UUIDv7, and fits no partition".into()
    };
    Some(format!(
        "Its insert into {} {verb} fail, because {cause}. See docs/uuidv7.md",
        inbox.name()
    ))
}

/// Names the inbox's key, and says why the values do not fit it. It quotes none, as one may be a
/// misplaced secret.
fn explain_mismatch(inbox: &Inbox, values: &[String]) -> String {
    let columns = &inbox.key.columns;
    let mut pairs = columns.iter().zip(values);
    let no_uuid =
        pairs.find(|(column, value)| column.is_uuid() && Uuid::parse_str(value.trim()).is_err());

    let reason = if columns.len() != values.len() {
        format!("it needs {}", format::count(columns.len(), "value"))
    } else if let Some((column, _)) = no_uuid {
        let hash = match inbox.partition_by {
            PartitionBy::InboxDay => {
                " (its hash, which the Rust library stores, was not found either)"
            }
            PartitionBy::MessageId => "",
        };
        format!("the value for {} is not a UUID{hash}", column.name)
    } else {
        let types: Vec<_> = columns.iter().map(|column| &column.declared_type).collect();
        format!("a value does not fit its type {}", format::tuple(&types))
    };
    format!("{}, and {reason}", inbox.key)
}

enum Search {
    Found(Vec<String>, Vec<Message>),
    NotFound,
    /// The number or the types of the values do not fit the inbox's key.
    KeyMismatch,
}

/// Tries these forms of the key, in this order. They differ only in columns of the type `uuid`.
///
/// 1. The key as it was given.
/// 2. The key as the library stores it, except in a UUIDv7 inbox. That this hash is missing does
///    not make the key valid, because it may be a truncated UUID.
/// 3. The key without the white space that a pasted UUID can have around it.
async fn search_inbox(session: &mut Session, inbox: &Inbox, key: &[String]) -> Result<Search> {
    if inbox.key.columns.len() != key.len() {
        return Ok(Search::KeyMismatch);
    }
    let as_given = search_key(session, inbox, key).await?;
    if matches!(as_given, Search::Found(..)) {
        return Ok(as_given);
    }

    let hashed = convert_non_uuids(inbox, key, |id| MessageId::uuid_of(id).to_string());
    if inbox.partition_by == PartitionBy::InboxDay
        && hashed != key
        && let Search::Found(key, mut rows) = search_key(session, inbox, &hashed).await?
    {
        for row in &mut rows {
            row.note = Some(FOUND_BY_HASH.into());
        }
        return Ok(Search::Found(key, rows));
    }

    let trimmed = convert_non_uuids(inbox, key, |id| id.trim().into());
    if trimmed == key {
        return Ok(as_given);
    }
    search_key(session, inbox, &trimmed).await
}

/// Converts each value that is meant for a column of the type `uuid`, and is not a plain UUID.
fn convert_non_uuids(inbox: &Inbox, key: &[String], convert: fn(&str) -> String) -> Vec<String> {
    zip(&inbox.key.columns, key)
        .map(|(column, value)| {
            if column.is_uuid() && value.parse::<Hyphenated>().is_err() {
                convert(value)
            } else {
                value.clone()
            }
        })
        .collect()
}

async fn search_key(session: &mut Session, inbox: &Inbox, key: &[String]) -> Result<Search> {
    match messages::find(session, inbox, key).await {
        Ok(rows) if rows.is_empty() => Ok(Search::NotFound),
        Ok(rows) => Ok(Search::Found(key.to_vec(), rows)),
        // The server could not convert a value to the type of its key column.
        Err(error) if error.kind == ErrorKind::InvalidData => Ok(Search::KeyMismatch),
        Err(error) => Err(error),
    }
}
