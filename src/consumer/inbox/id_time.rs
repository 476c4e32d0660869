//! Decides whether a message is at fault when a UUIDv7 inbox has no partition for its id. If it is
//! not, the partitions may be used up, and the message has to wait.

use chrono::{DateTime, TimeDelta, Utc};

use crate::consumer::{BoxError, Failure, MessageId};

/// How far ahead a producer's clock may be.
const MAX_AHEAD: TimeDelta = TimeDelta::days(1);

/// An id other than a UUIDv7 can begin with a real time, as a ULID does. If that time is older than
/// this, the bits are assumed to be random.
const MAX_AGE: TimeDelta = TimeDelta::days(365);

/// Reads the first 48 bits of the id as a time, as the bounds of the partitions do. Fails if:
///
/// 1. The id is a UUIDv7, and older than the retention period, if that is known.
/// 2. The id is over a day ahead.
/// 3. The id is not a UUIDv7, and is older than a year or than the retention period.
///
/// Only the first is a final rejection, so that an expired backlog does not pause a consumer. The
/// others may come from a wrong clock or a wrong source of ids.
pub(super) fn check(
    id: &MessageId,
    retention: Option<TimeDelta>,
    now: DateTime<Utc>,
) -> Result<(), BoxError> {
    let time_ms = (id.uuid().as_u128() >> 80) as i64;
    let age = TimeDelta::milliseconds(now.timestamp_millis() - time_ms);
    let is_expired = retention.is_some_and(|retention| age > retention);
    let is_ahead = -age > MAX_AHEAD;
    let is_uuidv7 = id.created_at().is_some();

    if is_uuidv7 && is_expired {
        let reason = "the time in the message id is older than the inbox's retention period, so \
            the inbox may no longer have a record of whether the message was already processed";
        return Err(Failure::reject(reason).into());
    }
    if is_uuidv7 && is_ahead {
        let reason = "the time in the message id is over one day in the future, so the inbox has \
            no partition for it; check the clocks of the producer and of this consumer";
        return Err(reason.into());
    }
    if !is_uuidv7 && (is_ahead || is_expired || age > MAX_AGE) {
        let reason = "the message id is not a UUIDv7, but the inbox is partitioned by the time in \
            such ids; send a UUIDv7, or derive one with MessageId::from_event";
        return Err(reason.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_an_id_that_no_partition_could_take_is_rejected() {
        let now: DateTime<Utc> = "2027-03-01T12:00:00Z".parse().unwrap();
        for (version, days_ahead, retention_days, expected) in [
            (7, 0, None, "waits"),
            (7, 1, None, "waits"),
            (7, 2, None, "is rejected"),
            (7, -2_000, None, "waits"),
            (7, -6, Some(7), "waits"),
            (7, -8, Some(7), "is rejected finally"),
            // A ULID has random bits in place of the version.
            (3, 0, None, "waits"),
            (3, 0, Some(7), "waits"),
            (3, -364, None, "waits"),
            (3, -8, Some(7), "is rejected"),
            (4, -366, None, "is rejected"),
            (4, 3_000_000, None, "is rejected"),
        ] {
            let time_ms = (now + TimeDelta::days(days_ahead)).timestamp_millis() as u128;
            let id = MessageId::new(Uuid::from_u128(time_ms << 80 | version << 76)).unwrap();
            let found = match check(&id, retention_days.map(TimeDelta::days), now) {
                Ok(()) => "waits",
                Err(reason) if reason.is::<Failure>() => "is rejected finally",
                Err(_) => "is rejected",
            };
            assert_eq!(found, expected, "{version} {days_ahead} {retention_days:?}");
        }
    }
}
