//! Messages and their ids. Ids that unrelated messages could share are refused.

use std::{fmt, str::FromStr};

use chrono::{DateTime, Utc};
use uuid::Uuid;

/// A message as the inbox records it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The same for every delivery of the message.
    pub id: MessageId,
    /// Where the message came from: a topic, subject or routing key. At most 255 characters.
    pub topic: String,
}

impl Message {
    /// A message from a topic.
    pub fn new(id: MessageId, topic: impl Into<String>) -> Self {
        Self {
            id,
            topic: topic.into(),
        }
    }
}

/// The UUID by which a message is recognized. It is never the nil or the max UUID.
///
/// # Examples
/// ```
/// use inboxd::consumer::MessageId;
///
/// let id: MessageId = "0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10".parse()?;
///
/// // A producer that sends another kind of id: the same name always gives the same UUID.
/// assert_eq!(MessageId::from_name("order-1")?, MessageId::from_name("order-1")?);
///
/// assert!(MessageId::from_name("").is_err());
/// assert!(MessageId::new(uuid::Uuid::nil()).is_err());
/// # Ok::<(), inboxd::consumer::InvalidId>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(Uuid);

/// A value that cannot be the id of a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} cannot be a message id: {reason}")]
pub struct InvalidId {
    value: String,
    reason: &'static str,
}

impl InvalidId {
    fn new(value: impl ToString, reason: &'static str) -> Self {
        Self {
            value: value.to_string(),
            reason,
        }
    }
}

impl MessageId {
    /// The namespace of [`MessageId::from_name`], for producers and consumers in other languages.
    pub const NAMESPACE: Uuid = Uuid::from_u128(0xde7b9259_5b8a_5ce0_bfae_af4a6534c58d);

    /// Takes the UUID that the producer gave the message.
    ///
    /// # Errors
    /// If it is the nil or the max UUID, which producers send in place of an id.
    pub fn new(id: Uuid) -> Result<Self, InvalidId> {
        if id.is_nil() || id.is_max() {
            return Err(InvalidId::new(
                id,
                "every message without an id would share it",
            ));
        }
        Ok(Self(id))
    }

    /// Derives an id from any other unique name: a UUIDv5 in [`MessageId::NAMESPACE`].
    ///
    /// # Errors
    /// If the name is empty.
    pub fn from_name(name: &str) -> Result<Self, InvalidId> {
        if name.is_empty() {
            return Err(InvalidId::new(
                name,
                "every message without a name would share it",
            ));
        }
        Ok(Self(Uuid::new_v5(&Self::NAMESPACE, name.as_bytes())))
    }

    /// Derives a UUIDv7 from an event's creation time and its unique name, for inboxes that are
    /// partitioned by `message_id`.
    ///
    /// Use the time at which the event was created. The time of a delivery differs between
    /// deliveries of one message.
    ///
    /// # Errors
    /// If the name is empty, or if the time is before 1970.
    pub fn from_event(created_at: DateTime<Utc>, name: &str) -> Result<Self, InvalidId> {
        let name = Self::from_name(name)?;
        let millis = u64::try_from(created_at.timestamp_millis())
            .map_err(|_| InvalidId::new(created_at, "a UUIDv7 begins in 1970"))?;
        Ok(name.with_time(millis))
    }

    /// The id under which one of several consumers records the message, if they share an inbox. Its
    /// creation time stays.
    #[must_use]
    pub fn for_consumer(&self, consumer: &str) -> Self {
        let derived = Self(Uuid::new_v5(&self.0, consumer.as_bytes()));
        match self
            .created_at()
            .map(|time| u64::try_from(time.timestamp_millis()))
        {
            Some(Ok(millis)) => derived.with_time(millis),
            _ => derived,
        }
    }

    /// The creation time that a UUIDv7 contains. `None` for other UUIDs.
    #[must_use]
    pub fn created_at(&self) -> Option<DateTime<Utc>> {
        let timestamp = (self.0.get_version_num() == 7).then(|| self.0.get_timestamp())??;
        let (seconds, nanos) = timestamp.to_unix();
        DateTime::from_timestamp(i64::try_from(seconds).ok()?, nanos)
    }

    /// The UUID.
    #[must_use]
    pub fn uuid(&self) -> Uuid {
        self.0
    }

    /// A UUIDv7 of this time. Its other bits are those of this id.
    fn with_time(self, millis: u64) -> Self {
        let mut rest = [0; 10];
        rest.copy_from_slice(&self.0.as_bytes()[6..]);
        Self(uuid::Builder::from_unix_timestamp_millis(millis, &rest).into_uuid())
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Reads a UUID. Other text is refused, because a mistyped id must not become the id of another
/// message.
impl FromStr for MessageId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let id = Uuid::try_parse(text);
        Self::new(id.map_err(|_| {
            InvalidId::new(
                text,
                "it is not a UUID; MessageId::from_name takes any text",
            )
        })?)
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
        let name = MessageId::from_name("order-1").unwrap();
        assert_eq!(name.to_string(), "bf1678e7-09f2-52f2-aa20-bf806408c983");
        assert_eq!(event.to_string(), "01a22ee6-b07b-72f2-aa20-bf806408c983");
        assert_eq!(event.created_at(), Some(time));
        assert_eq!(name.created_at(), None);
    }

    #[test]
    fn consumers_that_share_an_inbox_get_different_ids_of_the_same_time() {
        let time = "2026-12-01T00:00:00.123Z".parse().unwrap();
        for id in [
            MessageId::from_event(time, "a").unwrap(),
            MessageId::from_name("a").unwrap(),
        ] {
            let (mail, stock) = (id.for_consumer("mail"), id.for_consumer("stock"));
            assert!(mail != stock && mail != id && mail == id.for_consumer("mail"));
            assert_eq!(mail.created_at(), id.created_at());
        }
    }

    #[test]
    fn ids_that_unrelated_messages_would_share_are_refused() {
        assert!(MessageId::new(Uuid::nil()).is_err() && MessageId::new(Uuid::max()).is_err());
        assert!(MessageId::from_name("").is_err() && "order-1".parse::<MessageId>().is_err());
        assert!(MessageId::from_event("1969-12-31T23:59:59Z".parse().unwrap(), "a").is_err());
    }
}
