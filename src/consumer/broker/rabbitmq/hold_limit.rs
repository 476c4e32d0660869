//! Keeps an ordered consumer's messages from reaching RabbitMQ's consumer timeout.
//!
//! From version 4.3 on, that timeout returns only the expired messages, and activates the standby,
//! which overtakes the others. Closing the connection returns all of them, in their order.

use std::{sync::Weak, time::Duration};

use tokio::time::sleep;

use super::link::Link;

/// The default consumer timeout is 30 minutes. The rest is for a slow network or a busy process.
const LONGEST_HOLD: Duration = Duration::from_secs(28 * 60);

/// Closes the link once it has held a message for too long. The consumer then connects again. This
/// needs a task of its own, because a consumer with a full prefetch does not call its source.
pub(super) async fn enforce(link: Weak<Link>) {
    while let Some(link) = link.upgrade() {
        let time_left = LONGEST_HOLD.saturating_sub(link.arrivals.age_of_oldest());
        if time_left.is_zero() {
            tracing::warn!(
                queue = link.address.queue,
                "a message has been unacknowledged for {} minutes, so the consumer returns all its \
                 messages to the queue before RabbitMQ's consumer timeout can change their order",
                LONGEST_HOLD.as_secs() / 60
            );
            return link.close().await;
        }
        drop(link);
        sleep(time_left).await;
    }
}
