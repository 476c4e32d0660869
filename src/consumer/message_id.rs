//! Message ids. Placeholders such as an empty id are refused, as they cause false duplicates.

use std::{fmt, sync::Arc};

use chrono::{DateTime, Utc};
use uuid::Uuid;

/// What programming languages print for a missing value.
const MISSING_VALUES: [&str; 6] = ["null", "NULL", "nil", "<nil>", "None", "undefined"];

/// The id that identifies a message: a UUID, a number, or any other text.
///
/// If the inbox's id column has the type `uuid`, it stores the value of [`MessageId::uuid`]. A
/// column of any other type stores the id as it is.
///
/// # Examples
/// ```
/// use inboxd::consumer::MessageId;
///
/// assert_eq!(MessageId::new("evt_4711")?.as_str(), "evt_4711");
/// assert!(MessageId::new("").is_err());
/// assert!(MessageId::new(uuid::Uuid::nil()).is_err());
/// # Ok::<(), inboxd::consumer::InvalidId>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(Arc<str>);

/// The error that is returned for a value that cannot be used as a message id, such as an empty
/// string. Its text includes the value and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} cannot be a message id: {reason}")]
pub struct InvalidId {
    value: String,
    reason: &'static str,
}

impl MessageId {
    /// The UUIDv5 namespace in which [`MessageId::uuid`] hashes ids that are not UUIDs. Producers
    /// and consumers in other languages can use it to derive the same UUIDs.
    pub const NAMESPACE: Uuid = Uuid::from_u128(0xde7b9259_5b8a_5ce0_bfae_af4a6534c58d);

    /// Creates a message id from the id that the producer gave the message.
    ///
    /// **Call `as_str` on a `serde_json::Value`.** The text of a JSON string includes its quotes,
    /// so it is a different id than the string itself, and the message could be processed twice.
    ///
    /// # Errors
    /// Returns an error if the id is blank, the nil or max UUID, or exactly `null`, `NULL`, `nil`,
    /// `<nil>`, `None` or `undefined`, with or without the quotes of JSON. Producers send such
    /// values when they have no id, so unrelated messages would be mistaken for duplicates.
    ///
    /// # Examples
    /// ```
    /// use inboxd::consumer::MessageId;
    ///
    /// let event = serde_json::json!({ "id": "evt_4711" });
    /// let id = MessageId::new(event["id"].as_str().ok_or("the event has no id")?)?;
    /// assert_eq!(id, "evt_4711");
    /// assert_ne!(id, MessageId::new(&event["id"])?);
    /// # Ok::<(), inboxd::consumer::BoxError>(())
    /// ```
    pub fn new(id: impl fmt::Display) -> Result<Self, InvalidId> {
        Self::from_text(&id.to_string())
    }

    /// Like [`MessageId::new`], but copies the text only once.
    pub(super) fn from_text(id: &str) -> Result<Self, InvalidId> {
        if is_placeholder(id) {
            return Err(InvalidId {
                value: id.to_owned(),
                reason: "it is blank or a placeholder. Producers send such a value when a \
                    message has no id, so unrelated messages would be mistaken for duplicates",
            });
        }
        Ok(Self(id.into()))
    }

    /// Derives a UUIDv7 from the creation time of an event and a name that is unique to that event.
    /// Use it for an inbox that is partitioned by `message_id`.
    ///
    /// The same time and name always give the same id. The time is truncated to milliseconds.
    ///
    /// Pass the time at which the event was created, and not the time at which it was delivered.
    /// Otherwise, each delivery would get a different id, and duplicates would not be detected.
    ///
    /// # Errors
    /// Returns an error if [`MessageId::new`] rejects `name`, for example because it is empty, or
    /// if `created_at` is before 1970.
    pub fn from_event(created_at: DateTime<Utc>, name: &str) -> Result<Self, InvalidId> {
        let name = Self::new(name)?;
        let Ok(millis) = u64::try_from(created_at.timestamp_millis()) else {
            return Err(InvalidId {
                value: created_at.to_string(),
                reason: "a UUIDv7 cannot encode a time before 1970",
            });
        };
        Ok(Self::from_hash_and_time(name.hash_to_uuid(), millis))
    }

    /// Returns the creation time that is encoded in a UUIDv7, to the millisecond. Returns `None` if
    /// the id is not a UUIDv7.
    #[must_use]
    pub fn created_at(&self) -> Option<DateTime<Utc>> {
        let id = self.uuid();
        if id.get_version_num() != 7 {
            return None;
        }
        let (seconds, nanos) = id.get_timestamp()?.to_unix();
        DateTime::from_timestamp(i64::try_from(seconds).ok()?, nanos)
    }

    /// Returns the message id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id as a UUID. An id that is not already a UUID is hashed to a UUIDv5 in the
    /// namespace [`MessageId::NAMESPACE`].
    #[must_use]
    pub fn uuid(&self) -> Uuid {
        Uuid::try_parse(&self.0).unwrap_or_else(|_| self.hash_to_uuid())
    }

    /// Like [`MessageId::uuid`], even for an id that is refused now, but may have been stored by an
    /// earlier version.
    #[cfg(feature = "service")]
    pub(crate) fn uuid_of(id: &str) -> Uuid {
        Self(id.into()).uuid()
    }

    /// Hashes the text to a UUIDv5, even if the text is a UUID itself.
    fn hash_to_uuid(&self) -> Uuid {
        Uuid::new_v5(&Self::NAMESPACE, self.0.as_bytes())
    }

    /// Builds a UUIDv7 with the timestamp `millis`, and takes the remaining bits from `hash`.
    fn from_hash_and_time(hash: Uuid, millis: u64) -> Self {
        // The timestamp takes the first 6 of the 16 bytes.
        let mut rest = [0; 10];
        rest.copy_from_slice(&hash.as_bytes()[6..]);
        let id = uuid::Builder::from_unix_timestamp_millis(millis, &rest).into_uuid();
        Self(id.to_string().into())
    }
}

/// Whether the id is blank or stands for a missing value, even if it is written as a JSON string.
fn is_placeholder(id: &str) -> bool {
    let unquoted = id.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let id = unquoted.unwrap_or(id);
    id.trim().is_empty()
        || MISSING_VALUES.contains(&id)
        || Uuid::try_parse(id).is_ok_and(|uuid| uuid.is_nil() || uuid.is_max())
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl PartialEq<&str> for MessageId {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_ids_are_the_same_in_every_version_and_language() {
        let time = "2026-12-01T00:00:00.123Z".parse().unwrap();
        let event = MessageId::from_event(time, "order-1").unwrap();
        // python3: uuid.uuid5(uuid.UUID("de7b9259-5b8a-5ce0-bfae-af4a6534c58d"), "order-1")
        let name = MessageId::new("order-1").unwrap();
        assert_eq!(
            name.uuid().to_string(),
            "bf1678e7-09f2-52f2-aa20-bf806408c983"
        );
        assert_eq!(event.to_string(), "01a22ee6-b07b-72f2-aa20-bf806408c983");
        assert_eq!(event.created_at(), Some(time));
        assert_eq!(name.created_at(), None);
    }

    #[test]
    fn ids_that_only_resemble_a_missing_value_are_accepted() {
        for id in [
            "Null", "none", "NIL", "null-1", " null", "0", "\"", "\"a\"", "\"null",
        ] {
            assert_eq!(MessageId::new(id).unwrap(), id);
        }
    }

    #[test]
    fn ids_that_unrelated_messages_would_share_are_refused() {
        assert!(MessageId::new(Uuid::nil()).is_err() && MessageId::new(Uuid::max()).is_err());
        assert!(MessageId::new("").is_err() && MessageId::new(" ").is_err());
        for id in ["", " ", &Uuid::nil().to_string()] {
            assert!(MessageId::new(format!("\"{id}\"")).is_err());
        }
        assert!(MessageId::from_event("1969-12-31T23:59:59Z".parse().unwrap(), "a").is_err());
    }
}
