//! Searches the chain of an error's sources, and describes it in one line.

use std::error::Error as StdError;

use sqlx::{error::DatabaseError, postgres::PgDatabaseError};

/// A boxed error of any type. The error type of a handler must be convertible into it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

pub(super) type AnyError = dyn StdError + 'static;

/// Returns the error itself, and then each of its sources.
pub(super) fn chain(error: &AnyError) -> impl Iterator<Item = &AnyError> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Returns the first error of the type `T` in the chain.
pub(super) fn find<T: StdError + 'static>(error: &AnyError) -> Option<&T> {
    chain(error).find_map(|error| error.downcast_ref())
}

/// Finds PostgreSQL's error in the chain, even if a wrapper has hidden the `sqlx::Error`.
pub(super) fn server_error(error: &AnyError) -> Option<&PgDatabaseError> {
    find::<Box<dyn DatabaseError>>(error)?.try_downcast_ref()
}

/// Joins a summary and the texts of the whole chain with colons.
pub(super) fn describe(summary: &str, error: &AnyError) -> String {
    let mut text = summary.to_owned();
    let mut previous_text = String::new();
    for cause in chain(error) {
        // Skip a source whose text the previous error has already included.
        let part = cause.to_string();
        if text == summary && part.starts_with(summary) {
            // A handler has passed on an error of this library, which has the same summary.
            text.clone_from(&part);
        } else if !previous_text.contains(&part) {
            text.push_str(": ");
            text.push_str(&part);
        }
        previous_text = part;
    }

    match server_error(error) {
        Some(server_error) => with_server_details(&text, server_error),
        None => text,
    }
}

/// Adds the SQLSTATE, DETAIL and HINT, which sqlx omits. Removes the line number in PostgreSQL's
/// source code, which sqlx prints.
fn with_server_details(text: &str, error: &PgDatabaseError) -> String {
    let message = format!("{} ({})", error.message(), error.code());
    let mut text = text
        .replace("error returned from database: ", "")
        .replace(&error.to_string(), &message);
    for addition in [error.detail(), error.hint()].into_iter().flatten() {
        text.push_str("; ");
        text.push_str(addition);
    }
    text
}
