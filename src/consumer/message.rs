//! A message as the inbox records it: its id, and values for the table's other columns.

use std::{collections::BTreeMap, fmt};

use super::MessageId;

/// A message as it is recorded in the inbox table: its id, its topic, and values for any further
/// columns.
///
/// See [`Inbox`](super::Inbox) for an example.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Message {
    /// The id of the message. It must be the same each time that the message is delivered.
    pub id: MessageId,
    /// The topic, subject or routing key of the message.
    ///
    /// It is stored only if the inbox has a column named `topic`. A value that is too long for that
    /// column is truncated, unless the column is part of a unique key.
    pub topic: String,
    pub(super) columns: BTreeMap<String, Option<Vec<u8>>>,
}

impl Message {
    /// Creates a message from its id and the topic that it came from. If the inbox has no column
    /// named `topic`, use `Message::from(id)`.
    pub fn new(id: MessageId, topic: impl Into<String>) -> Self {
        Self {
            id,
            topic: topic.into(),
            columns: BTreeMap::new(),
        }
    }

    /// Sets the value of a column in the message's inbox row. Write the column name without SQL
    /// quotes.
    ///
    /// You must set every column of the message key, and every column that requires a value. The id
    /// column and the column `topic` are filled in automatically. Any other column that you do not
    /// set gets its default.
    ///
    /// The value is formatted as text and sent as a query parameter. PostgreSQL then converts that
    /// text to the column's type. This works for strings, numbers, UUIDs, and chrono's date and
    /// time types.
    ///
    /// Pass a `serde_json::Value` only for a `json` or `jsonb` column, because the text of a JSON
    /// string includes its quotes. In the message key, those would hide a duplicate. For any other
    /// column, take the string out: `with_optional("tenant", event["tenant"].as_str())`.
    #[must_use]
    pub fn with(self, column: impl Into<String>, value: impl fmt::Display) -> Self {
        self.with_optional(column, Some(value))
    }

    /// Sets a column as [`Message::with`] does, or sets it to null if `value` is `None`.
    ///
    /// If a column of the message key is null, the message fails with
    /// [`ErrorKind::Rejected`](super::ErrorKind::Rejected), because its duplicates could not be
    /// detected.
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

    /// Sets a column to a sequence of bytes, such as the message's payload.
    ///
    /// Unless the column has the type `bytea`, the bytes must be valid UTF-8. Otherwise, the
    /// message fails with [`ErrorKind::Rejected`](super::ErrorKind::Rejected).
    #[must_use]
    pub fn with_bytes(mut self, column: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        let bytes = value.as_ref().to_vec();
        self.columns.insert(column.into(), Some(bytes));
        self
    }
}

impl From<MessageId> for Message {
    /// Creates a message for an inbox that has no column named `topic`. Its topic is empty, so in a
    /// table whose key includes that column, it differs from the same id with a topic.
    fn from(id: MessageId) -> Self {
        Self::new(id, "")
    }
}
