//! Keeps two services from sharing an inbox whose key cannot tell them apart. Each would skip the
//! other's messages as duplicates, so the first name is registered and any other is refused.

use sqlx::PgConnection;

use super::settings::Settings;
use crate::consumer::{Error, ErrorKind};

const CAN_REGISTER: &str = include_str!("../../../sql/consumer/can_register.sql");
const REGISTER: &str = "select inboxd.register_consumer($1::text::regclass, $2)";

/// The mechanism that keeps other services from skipping a consumer's messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Protection {
    NameInKey,
    Registered,
    /// inboxd has not set up the database, so there is no place for the name.
    Unchecked,
}

/// Registers the consumer's name, unless the inbox's key has it. Fails if another consumer is
/// registered for the inbox, or if the role may not register.
pub(super) async fn register(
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
        .bind(settings.inbox.target.name.quoted())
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

fn missing_privilege_error() -> Error {
    let reason = "the role may not call inboxd.register_consumer, which checks that no other \
        service uses the inbox. Run `inboxd run`, which grants that again";
    Error::new(ErrorKind::Blocked, reason)
}

fn shared_inbox_error(settings: &Settings, other: &str) -> Error {
    Error::misconfigured(format!(
        "{:?} cannot share {} with the consumer {other:?}, because each would skip the other's \
         messages as duplicates. Give the service that has not used this inbox before its own \
         inbox, or use an inbox with a column `consumer` in its key. If they never get the same \
         message, give both one name. To rename {other:?}, stop it and delete its row in \
         inboxd.consumers",
        settings.name, settings.inbox.target.name
    ))
}
