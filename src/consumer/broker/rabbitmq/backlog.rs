//! Recognises a quorum queue that has lost its majority while its leader survives. That leader
//! still answers questions, but its number of ready messages is frozen.

/// What one subscription has learnt about the messages that are ready in its queue.
///
/// A working queue keeps no message from a consumer that has room, unless that consumer is the
/// standby of a single active consumer. AMQP does not say which consumer is active, and a quorum
/// queue counts no standby among its consumers, so these rules decide:
///
/// 1. A subscription may be a standby until it has received a message. If it is active, it gets
///    one as soon as any is ready.
/// 2. It is a standby again if the number of ready messages changes while it has room and receives
///    none. The queue then works, and serves another consumer, such as one with a higher priority.
/// 3. Otherwise the queue is stalled, if messages are ready although the consumer has room.
#[derive(Default)]
pub(super) enum Backlog {
    #[default]
    MayBeForAnother,
    /// A message has arrived, and the queue has not been asked since.
    Moving,
    /// Each answer since the last message had this number.
    Unchanged(u32),
}

impl Backlog {
    /// Records an answer from a time when the consumer had room and received nothing. Returns
    /// whether it suggests a stall.
    pub(super) fn record_unserved(&mut self, ready: u32) -> bool {
        *self = match *self {
            Self::Moving => Self::Unchanged(ready),
            Self::Unchanged(before) if before == ready => Self::Unchanged(ready),
            Self::Unchanged(_) | Self::MayBeForAnother => Self::MayBeForAnother,
        };
        matches!(self, Self::Unchanged(1..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_that_has_not_changed_since_the_last_message_suggests_a_stall() {
        let cases = [
            ("a lost majority", Backlog::Moving, [7, 7, 7], true),
            ("an empty queue", Backlog::Moving, [0, 0, 0], false),
            ("a standby", Backlog::default(), [7, 7, 7], false),
            ("replaced while idle", Backlog::Moving, [0, 7, 7], false),
            ("replaced in a backlog", Backlog::Moving, [8, 7, 7], false),
        ];
        for (case, mut backlog, answers, is_stalled) in cases {
            let [.., last] = answers.map(|ready| backlog.record_unserved(ready));
            assert_eq!(last, is_stalled, "{case}");
        }
    }
}
