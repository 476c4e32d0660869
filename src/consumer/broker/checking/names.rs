//! Keeps two services from sharing an inbox whose key cannot tell them apart. Each would skip the
//! other's messages as duplicates, so the first name is registered and any other is refused.

use sqlx::PgConnection;

use crate::consumer::{Error, ErrorKind, broker::settings::Settings};

const CAN_REGISTER: &str = include_str!("../../../../sql/consumer/can_register.sql");
const REGISTER: &str = "select inboxd.register_consumer($1::text::regclass, $2)";

/// The mechanism that keeps other services from skipping a consumer's messages.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    NameInKey,
    Registered,
    /// inboxd has not set up the database, so there is no place for the name.
    Unchecked,
}

/// Registers the consumer's name. That is unnecessary if the name is stored in a column of the
/// message key, because each consumer then has its own rows. Fails if another consumer is
/// registered for the inbox, or if the role may not register.
pub(crate) async fn register(
    settings: &Settings,
    connection: &mut PgConnection,
) -> Result<Protection, Error> {
    if settings.is_name_in_key {
        return Ok(Protection::NameInKey);
    }

    let may_register: Option<bool> = sqlx::query_scalar(CAN_REGISTER)
        .persistent(false)
        .fetch_optional(&mut *connection)
        .await
        .map_err(Error::from_own_statement)?;
    match may_register {
        // The query returns no row if inboxd has not set up the database.
        None => return Ok(Protection::Unchecked),
        Some(false) => return Err(missing_privilege_error()),
        Some(true) => {}
    }

    let registered: String = sqlx::query_scalar(REGISTER)
        .bind(settings.inbox.name().quoted())
        .bind(&settings.name)
        .persistent(false)
        .fetch_one(connection)
        .await
        .map_err(|error| Error::from_own_statement(error).explain_missing_inbox())?;
    if registered != settings.name {
        return Err(shared_inbox_error(settings, &registered));
    }
    Ok(Protection::Registered)
}

pub(crate) fn unchecked_name_error(settings: &Settings) -> Error {
    Error::misconfigured(format!(
        "the consumer cannot check whether another application uses the inbox {}, because the \
         function inboxd.register_consumer does not exist. Applications that share an inbox skip \
         each other's messages as duplicates. If no other application uses it, call \
         Consumer::as_only_consumer. Otherwise, add a column `consumer` to its message key, or \
         install the function with `inboxd adopt`. If inboxd already manages the inbox, \
         `inboxd run` restores the function",
        settings.inbox.name()
    ))
}

fn missing_privilege_error() -> Error {
    let reason = "the consumer's role lacks the privilege to call inboxd.register_consumer. The \
        consumer needs this function to check that no other application uses the inbox. Run \
        `inboxd run` to grant the privilege again";
    Error::new(ErrorKind::Blocked, reason)
}

fn shared_inbox_error(settings: &Settings, other: &str) -> Error {
    Error::misconfigured(format!(
        "the consumer {:?} cannot share the inbox {} with the consumer {other:?}, because each \
         would skip the other's messages as duplicates. The application that is new to this inbox \
         needs its own inbox. Alternatively, use an inbox whose message key includes a column \
         `consumer`. If the two applications never receive the same message, give both the same \
         consumer name. If you are renaming {other:?}, stop that consumer and delete its row from \
         inboxd.consumers",
        settings.name,
        settings.inbox.name()
    ))
}
