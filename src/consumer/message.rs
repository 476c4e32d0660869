//! A message as the inbox records it: its id, and values for the table's other columns.

use std::{collections::BTreeMap, fmt};

use super::MessageId;

/// A message as the inbox records it. [`Inbox`](super::Inbox) has an example.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Message {
    /// The id of the message. It must be the same in every delivery.
    pub id: MessageId,
    /// A topic, subject or routing key. It is stored if the table has a column `topic`, and cut to
    /// that column's length unless it is part of a key.
    pub topic: String,
    pub(super) columns: BTreeMap<String, Option<Vec<u8>>>,
}

impl Message {
    /// Creates a message from its id and the topic that it came from.
    pub fn new(id: MessageId, topic: impl Into<String>) -> Self {
        Self {
            id,
            topic: topic.into(),
            columns: BTreeMap::new(),
        }
    }

    /// Sets a column of the inbox row, named without quotes. Set every key column besides the id,
    /// and every required column. The other columns get their defaults.
    ///
    /// The value is sent as a parameter, and PostgreSQL reads its text as the column's type. That
    /// works for numbers, UUIDs, chrono's times and `serde_json::Value`.
    #[must_use]
    pub fn with(self, column: impl Into<String>, value: impl fmt::Display) -> Self {
        self.with_optional(column, Some(value))
    }

    /// Sets a column like [`Message::with`], or to null. A null in the key rejects the message.
    #[must_use]
    pub fn with_optional(
        mut self,
        column: impl Into<String>,
        value: Option<impl fmt::Display>,
    ) -> Self {
        let value = value.map(|value| value.to_string().into_bytes());
        self.columns.insert(column.into(), value);
        self
    }

    /// Sets a column to bytes, such as a payload. They must be UTF-8 unless the column is `bytea`.
    #[must_use]
    pub fn with_bytes(mut self, column: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        let bytes = value.as_ref().to_vec();
        self.columns.insert(column.into(), Some(bytes));
        self
    }
}
