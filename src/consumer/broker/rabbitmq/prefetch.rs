//! Chooses how many messages RabbitMQ may send at once. A crash returns all of them, and raises
//! the delivery count of each.
//!
//! A quorum queue puts a returned message behind those that were returned before. So a consumer
//! with an order must take all of them or none, and keeps a constant prefetch.

use lapin::message::Delivery as AmqpMessage;

use crate::consumer::broker::source::Demand;

/// An unparsable message is the first of the queue if this many connections in a row fail at once.
const MAX_PARSE_FAILURES: u32 = 3;

/// The moving average of the payloads' sizes covers about this many messages.
const AVERAGE_OVER: usize = 64;

/// The window shrinks only if it is at least this many times too large.
const SHRINK_FACTOR: usize = 2;

/// The window grows only by at least this factor, or to the full prefetch.
const GROWTH_FACTOR: usize = 4;

#[derive(Default)]
pub(super) struct Prefetch {
    demand: Demand,
    /// The prefetch to subscribe with.
    window: usize,
    /// A moving average of the payloads' sizes, because RabbitMQ has no prefetch in bytes.
    average_bytes: Option<usize>,
    /// Whether large messages have lowered the window. Each change returns messages, so raising it
    /// again for those same messages could continue for ever.
    has_shrunk: bool,
    /// How many more messages are fetched one at a time, to get past one that cannot be parsed.
    messages_to_search: usize,
    /// How many connections in a row have failed to parse their only message.
    parse_failures: u32,
}

impl Prefetch {
    pub(super) fn window(&self) -> usize {
        self.window
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.demand.is_ordered
    }

    /// Sets the window for a new connection. It starts at 1, because the first message may be the
    /// one that crashed the last run. An ordered consumer needs a constant prefetch and gets all of
    /// it, except during the search for a message that cannot be parsed.
    pub(super) fn reset_for_connection(&mut self, mut demand: Demand) {
        // AMQP allows no more, and the consumer must not see room where the broker has none.
        demand.prefetch = demand.prefetch.min(u16::MAX.into());
        let is_constant = demand.is_ordered && self.messages_to_search == 0;
        self.window = if is_constant { demand.prefetch } else { 1 };
        self.demand = demand;
        self.has_shrunk = false;
    }

    /// Changes the window. It takes effect when the source subscribes again.
    pub(super) fn set_window(&mut self, window: usize) {
        if window < self.window {
            self.has_shrunk = true;
        }
        self.window = window;
    }

    /// Begins or continues the search for a message that cannot be parsed.
    pub(super) fn record_parse_failure(&mut self) {
        // The message can be anywhere in a full prefetch, so fetch that many and one more singly.
        self.messages_to_search = self.demand.prefetch.saturating_add(1);
        // Only with a window of 1 does the failure point to the first message of the queue.
        if self.window == 1 {
            self.parse_failures += 1;
        }
    }

    pub(super) fn is_unparsable_message_first(&self) -> bool {
        self.parse_failures >= MAX_PARSE_FAILURES
    }

    /// Adds the message to the average size, and advances the search for an unparsable message.
    pub(super) fn record_parsed(&mut self, message: &AmqpMessage) {
        let bytes = message.data.len();
        self.average_bytes = match self.average_bytes {
            Some(average) => Some(average - average / AVERAGE_OVER + bytes / AVERAGE_OVER),
            None => Some(bytes),
        };
        self.messages_to_search = self.messages_to_search.saturating_sub(1);
        self.parse_failures = 0;
    }

    /// Returns a window that is worth a new subscription, or `None` to keep the current one. Small
    /// differences are ignored, because each change requeues the prefetched messages.
    pub(super) fn better_window(&self, message: &AmqpMessage) -> Option<usize> {
        let fitting = self.fitting_window();
        // The search for an unparsable message needs the window to stay at 1.
        if self.messages_to_search > 0 || fitting == self.window {
            return None;
        }

        let is_worthwhile = if fitting < self.window {
            fitting <= self.window / SHRINK_FACTOR
        } else if self.has_shrunk && message.redelivered {
            // This may be one of the large messages that shrank the window. Growing for it could
            // return the same messages for ever.
            false
        } else {
            fitting / GROWTH_FACTOR >= self.window || fitting == self.demand.prefetch
        };
        is_worthwhile.then_some(fitting)
    }

    /// The number of messages of the average size that the consumer's limits allow. An ordered
    /// consumer always gets the full prefetch.
    fn fitting_window(&self) -> usize {
        // A changing prefetch would let a quorum queue reorder the returned messages.
        if self.demand.is_ordered {
            return self.demand.prefetch;
        }
        // Payloads can be empty, so avoid a division by zero.
        let average_bytes = self.average_bytes.unwrap_or(0).max(1);
        let by_size = self.demand.prefetch_bytes / average_bytes;
        // Never return 0, which means no limit to RabbitMQ.
        by_size.min(self.demand.prefetch).max(1)
    }
}
