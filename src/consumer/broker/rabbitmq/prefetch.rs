//! Chooses how many messages RabbitMQ may send at once, so that few share the returns of one.
//!
//! A quorum queue puts a returned message behind those that were returned before. So a consumer
//! with an order must take all of them or none, and keeps a constant prefetch.

use lapin::message::Delivery as AmqpMessage;

use super::{Demand, properties};

/// An unparsable message is the first of the queue if this many connections in a row fail at once.
const PARSE_FAILURES: u32 = 3;

#[derive(Default)]
pub(super) struct Prefetch {
    demand: Demand,
    /// The prefetch to subscribe with.
    pub(super) window: usize,
    /// A moving average of the payloads' sizes, because RabbitMQ has no prefetch in bytes.
    average_bytes: Option<usize>,
    /// Whether large messages have lowered the window. Each change returns messages, so raising it
    /// again for those same messages could go on for ever.
    has_shrunk: bool,
    /// How many more messages are fetched one at a time, to get past one that cannot be parsed.
    to_search: usize,
    parse_failures: u32,
}

/// What its number of returns means for a message.
pub(super) struct Standing {
    pub(super) is_suspect: bool,
    pub(super) may_have_crashed: bool,
    pub(super) is_exhausted: bool,
    /// How many messages the consumer may hold together with this one.
    pub(super) window: usize,
}

impl Prefetch {
    /// Starts with one message if it can, because that may be the one that crashed the last run.
    pub(super) fn start(&mut self, demand: Demand) {
        let is_constant = demand.is_ordered && self.to_search == 0;
        self.window = if is_constant { demand.prefetch } else { 1 };
        (self.demand, self.has_shrunk) = (demand, false);
    }

    /// Returns `None` if the source must subscribe again with another prefetch. Small differences
    /// are ignored, because each change returns the prefetched messages.
    pub(super) fn admit(&mut self, message: &AmqpMessage, limit: u32) -> Option<Standing> {
        let Demand {
            prefetch,
            prefetch_bytes,
            is_ordered,
        } = self.demand;
        let (size, returns) = (message.data.len(), properties::returns(message));
        let average = self
            .average_bytes
            .map_or(size, |old| old - old / 64 + size / 64);
        self.average_bytes = Some(average);
        (self.to_search, self.parse_failures) = (self.to_search.saturating_sub(1), 0);
        let fitting = match is_ordered {
            true => prefetch,
            false => (prefetch_bytes / average.max(1)).min(prefetch).max(1),
        };
        let is_far_off =
            fitting <= self.window / 2 || fitting / 4 >= self.window || fitting == prefetch;
        let is_suspect = returns >= limit / 4;
        let may_grow = !(self.has_shrunk && message.redelivered);
        let is_due = fitting < self.window || fitting > self.window && may_grow;
        if is_far_off && is_due && !is_suspect && self.to_search == 0 {
            self.has_shrunk |= fitting < self.window;
            self.window = fitting;
            return None;
        }
        let is_exhausted = returns >= limit / 4 * 3;
        let is_alone = is_ordered && is_suspect && !is_exhausted;
        Some(Standing {
            is_suspect,
            // Without an order the count of the guilty message pulls ahead, and is proof enough.
            may_have_crashed: is_ordered && returns >= limit / 2,
            is_exhausted,
            window: if is_alone { 1 } else { self.window },
        })
    }

    /// Records that a message could not be parsed, and returns whether no other comes before it.
    pub(super) fn has_found_unparsable(&mut self) -> bool {
        self.to_search = self.demand.prefetch.saturating_add(1);
        self.parse_failures += u32::from(self.window == 1);
        self.parse_failures >= PARSE_FAILURES
    }
}
