//! A column of an inbox table, and the text in which a value is sent to it.

use std::{borrow::Cow, str::FromStr};

use sqlx::{Row, postgres::PgRow};
use uuid::Uuid;

use crate::consumer::{error::Error, kind::ErrorKind, message_id::MessageId};

#[derive(Debug)]
pub(super) struct Column {
    pub(super) name: String,
    /// The SQL type without a length, because a cast to `varchar(n)` silently truncates a value.
    pub(super) type_name: String,
    /// The unique keys that include this column. Each is named by its columns, as in `{a,b}`.
    pub(super) keys: Vec<String>,
    /// Whether an insert that does not set the column must fail.
    pub(super) is_required: bool,
    /// Whether the table is partitioned by ranges of this column.
    pub(super) is_range_key: bool,
    pub(super) may_insert: bool,
    pub(super) may_select: bool,
    /// The most characters that a `varchar(n)` or `char(n)` takes.
    pub(super) max_length: Option<usize>,
    is_enum: bool,
}

impl Column {
    /// Reads a row of `sql/consumer/columns.sql`.
    pub(super) fn from_row(row: &PgRow) -> sqlx::Result<Self> {
        // The length is negative if there is no limit.
        let length: i32 = row.try_get("length")?;
        Ok(Self {
            name: row.try_get("name")?,
            type_name: row.try_get("type")?,
            keys: row.try_get("keys")?,
            is_required: row.try_get("is_required")?,
            is_range_key: row.try_get("is_range_key")?,
            may_insert: row.try_get("may_insert")?,
            may_select: row.try_get("may_select")?,
            max_length: usize::try_from(length).ok(),
            is_enum: row.try_get("is_enum")?,
        })
    }

    pub(super) fn is_in_key(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Whether the role may read the column with `returning`, and gets exactly the text that was
    /// sent. Batch inserts need that for keys.
    pub(super) fn is_returned_as_sent(&self) -> bool {
        let has_one_text_form = matches!(
            self.type_name.as_str(),
            "uuid" | "text" | "character varying" | "smallint" | "integer" | "bigint"
        );
        self.may_select && (has_one_text_form || self.is_enum)
    }

    /// Encodes a value as text. UUIDs and integers are normalised to match PostgreSQL's output.
    pub(super) fn encode<'v>(&self, value: &'v [u8]) -> Result<Cow<'v, str>, Error> {
        if self.type_name == "bytea" {
            return Ok(encode_bytea(value).into());
        }

        let text = str::from_utf8(value).map_err(|_| self.rejection("is not valid UTF-8"))?;
        match self.type_name.as_str() {
            "smallint" => self.encode_integer::<i16>(text).map(Cow::Owned),
            "integer" => self.encode_integer::<i32>(text).map(Cow::Owned),
            "bigint" => self.encode_integer::<i64>(text).map(Cow::Owned),
            "uuid" => match Uuid::try_parse(text) {
                Ok(uuid) => Ok(encode_uuid(uuid, text)),
                // PostgreSQL accepts further forms, so let it decide.
                Err(_) => Ok(text.into()),
            },
            // PostgreSQL parses the text of every other type.
            _ => Ok(text.into()),
        }
    }

    /// Encodes a message id. For a `uuid` column, an id that is not a UUID is hashed to one.
    pub(super) fn encode_id<'v>(&self, id: &'v MessageId) -> Result<Cow<'v, str>, Error> {
        if self.type_name == "uuid" {
            return Ok(encode_uuid(id.uuid(), id.as_str()));
        }
        self.encode(id.as_str().as_bytes())
    }

    /// Encodes a topic. Outside a key it is only a note, so it is cut to fit the column and loses
    /// its NUL characters, instead of rejecting the message.
    pub(super) fn encode_topic<'v>(&self, topic: &'v str) -> Result<Cow<'v, str>, Error> {
        let max_length = self.max_length.unwrap_or(usize::MAX);
        let fits = topic.len() <= max_length && !topic.contains('\0');
        if fits || self.is_in_key() {
            return self.encode(topic.as_bytes());
        }
        let fitting: String = topic
            .chars()
            .filter(|character| *character != '\0')
            .take(max_length)
            .collect();
        Ok(self.encode(fitting.as_bytes())?.into_owned().into())
    }

    /// The error for a message whose value this column cannot store.
    pub(super) fn rejection(&self, reason: &str) -> Error {
        let reason = format!("the value for the column {:?} {reason}", self.name);
        Error::new(ErrorKind::Rejected, reason)
    }

    /// Normalises an integer, such as `+07` to `7`. Rejects text that is not a number of type `T`.
    fn encode_integer<T: FromStr + ToString>(&self, text: &str) -> Result<String, Error> {
        match text.trim().parse::<T>() {
            Ok(number) => Ok(number.to_string()),
            Err(_) => Err(self.rejection("is not an integer that fits the column's type")),
        }
    }
}

/// Encodes a UUID as PostgreSQL prints it. The text that it came from usually has that form.
fn encode_uuid(uuid: Uuid, source: &str) -> Cow<'_, str> {
    let mut buffer = Uuid::encode_buffer();
    let printed: &str = uuid.hyphenated().encode_lower(&mut buffer);
    if printed == source {
        Cow::Borrowed(source)
    } else {
        Cow::Owned(printed.to_owned())
    }
}

/// Encodes bytes in PostgreSQL's hex format, such as `\x00ff`.
fn encode_bytea(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";

    let mut text = String::from(r"\x");
    for &byte in bytes {
        text.push(char::from(DIGITS[usize::from(byte / 16)]));
        text.push(char::from(DIGITS[usize::from(byte % 16)]));
    }
    text
}
