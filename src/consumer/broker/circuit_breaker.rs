//! Pauses a consumer whose messages all fail. A broken deployment or a service that is down is no
//! fault of the messages, and must not turn a whole queue into dead letters.

use tokio::time::Instant;

use super::queue::LONGEST_WAIT;
use crate::consumer::{Message, backoff::Backoff};

/// The consumer pauses once this many different messages in a row have failed.
pub(super) const FAILURES_IN_A_ROW: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Circuit {
    /// Messages flow, and a failure uses up an attempt.
    Closed,
    /// The consumer is paused. It tries messages in rounds, and a failure uses up no attempt.
    Open,
}

/// Counts the failures that cast suspicion on a message, since a handler last committed.
///
/// 1. The circuit opens when [`FAILURES_IN_A_ROW`] different messages have failed.
/// 2. After a pause, a round begins. It ends after as many failures, and the next pause is longer.
/// 3. Only a handler that commits closes the circuit.
pub(super) struct CircuitBreaker {
    backoff: Backoff,
    /// The different messages that have failed. A redelivery is the same message. `None` is a
    /// message with neither an id nor a position, which always counts as a new one.
    failed: Vec<Option<Message>>,
    failures_in_round: usize,
    pauses: u32,
    next_round: Option<Instant>,
    /// When the circuit last changed from open to closed.
    closed_at: Option<Instant>,
}

impl CircuitBreaker {
    pub(super) fn new(backoff: Backoff) -> Self {
        Self {
            backoff,
            failed: Vec::new(),
            failures_in_round: 0,
            pauses: 0,
            next_round: None,
            closed_at: None,
        }
    }

    pub(super) fn circuit(&self) -> Circuit {
        if self.failed.len() < FAILURES_IN_A_ROW {
            Circuit::Closed
        } else {
            Circuit::Open
        }
    }

    /// [`Circuit::Open`] if the circuit was open at any time from `start` until now.
    pub(super) fn circuit_since(&self, start: Instant) -> Circuit {
        match self.closed_at {
            Some(closed_at) if closed_at > start => Circuit::Open,
            Some(_) | None => self.circuit(),
        }
    }

    /// The end of the current pause between two rounds. `None` if messages may be tried.
    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.next_round.filter(|next_round| *next_round > now)
    }

    /// Counts a failure, and begins a pause if it opens the circuit or ends a round. A closed
    /// circuit counts each message once, so that a single bad message cannot open it.
    pub(super) fn record_failure(&mut self, message: Option<&Message>, now: Instant) {
        if self.circuit() == Circuit::Closed {
            let message = message.cloned();
            if message.is_none() || !self.failed.contains(&message) {
                self.failed.push(message);
            }
            if self.circuit() == Circuit::Open {
                self.begin_pause(now);
            }
            return;
        }

        // A failure during a pause belongs to the round before it.
        if self.paused_until(now).is_none() {
            self.failures_in_round += 1;
            if self.failures_in_round == FAILURES_IN_A_ROW {
                self.begin_pause(now);
            }
        }
    }

    /// Closes the circuit and forgets all failures. Call it only if a handler has committed: a
    /// duplicate proves nothing about the handler.
    pub(super) fn record_success(&mut self, now: Instant) {
        let closed_at = match self.circuit() {
            Circuit::Open => Some(now),
            Circuit::Closed => self.closed_at,
        };
        *self = Self {
            closed_at,
            ..Self::new(self.backoff)
        };
    }

    fn begin_pause(&mut self, now: Instant) {
        self.pauses = self.pauses.saturating_add(1);
        self.failures_in_round = 0;
        let pause = self.backoff.pause_after(self.pauses).min(LONGEST_WAIT);
        self.next_round = Some(now + pause);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::consumer::MessageId;

    fn fail(breaker: &mut CircuitBreaker, ids: impl IntoIterator<Item = u32>, now: Instant) {
        for id in ids {
            let message = Message::new(MessageId::new(id).unwrap(), "orders");
            breaker.record_failure(Some(&message), now);
        }
    }

    #[test]
    fn only_ten_different_messages_without_a_success_between_them_open_the_circuit() {
        let now = Instant::now();
        let mut breaker = CircuitBreaker::new(Backoff::DEFAULT);
        fail(&mut breaker, (0..9).cycle().take(100), now);
        assert_eq!(breaker.circuit(), Circuit::Closed);

        breaker.record_success(now);
        fail(&mut breaker, 9..18, now);
        assert_eq!(breaker.circuit(), Circuit::Closed);
        assert_eq!(breaker.paused_until(now), None);

        fail(&mut breaker, [18], now);
        assert_eq!(breaker.circuit(), Circuit::Open);

        let later = now + Duration::from_secs(1);
        breaker.record_success(later);
        assert_eq!(breaker.circuit_since(now), Circuit::Open);
        assert_eq!(breaker.circuit_since(later), Circuit::Closed);
        assert_eq!(breaker.paused_until(now), None);
    }

    #[test]
    fn each_round_of_ten_failures_is_followed_by_a_longer_pause() {
        let mut now = Instant::now();
        let mut breaker = CircuitBreaker::new(Backoff::DEFAULT);
        for limit in [200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000] {
            fail(&mut breaker, 0..9, now);
            assert_eq!(breaker.paused_until(now), None);

            // The tenth ends the round. The others were in progress by then.
            fail(&mut breaker, 9..30, now);
            let next_round = breaker.paused_until(now).unwrap();
            let limit = Duration::from_millis(limit);
            assert!((limit / 2..=limit).contains(&(next_round - now)));
            now = next_round;
        }
    }
}
