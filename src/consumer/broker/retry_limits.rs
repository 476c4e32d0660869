//! Limits the retries of a message: how long it pauses, and when it is dead-lettered instead.
//! Outages never dead-letter it.

use std::time::Duration;

use tokio::time::Instant;

use super::circuit_breaker::{Circuit, CircuitBreaker};
use crate::consumer::{Error, ErrorKind, backoff::Backoff, retry_rules::Blame};

/// A message may lose its database connection this many times in a row without using up attempts.
/// More losses suggest that its handler crashes the session, which must not repeat for ever.
const FREE_DISCONNECTS: u32 = 8;

/// The user's limits for retries.
pub(super) struct RetryPolicy {
    pub(super) attempts: u32,
    pub(super) backoff: Backoff,
    pub(super) patience: Duration,
}

/// The next step for a message that has failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    RetryAfter(Duration),
    DeadLetter,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts: 8,
            backoff: Backoff::DEFAULT,
            patience: Duration::from_secs(600),
        }
    }
}

impl RetryPolicy {
    /// Decides about a message whose history already includes this error. `circuit` is open if the
    /// consumer was paused at any time during the attempt.
    ///
    /// 1. A message that was rejected with `Failure::reject` is dead-lettered.
    /// 2. No other message is dead-lettered while the consumer is paused.
    /// 3. A message is dead-lettered if it has no valid inbox row, has used up its attempts, or has
    ///    been blocked for too long while others passed.
    /// 4. A postponed message waits as long as the handler has requested.
    /// 5. In every other case the message is retried after the backoff.
    pub(super) fn decide(&self, history: &History, error: &Error, circuit: Circuit) -> Decision {
        let is_hopeless = error.kind == ErrorKind::Rejected
            || history.used_attempts >= self.attempts
            || history.blocked_alone > self.patience;
        if error.is_final_rejection() || (is_hopeless && circuit == Circuit::Closed) {
            return Decision::DeadLetter;
        }
        match error.retry_after() {
            Some(pause) => Decision::RetryAfter(pause),
            None => Decision::RetryAfter(self.backoff.pause_after(history.retries)),
        }
    }
}

/// The failures of one message since the broker delivered it.
#[derive(Default)]
pub(super) struct History {
    /// The number of retries for any reason, including outages. It determines the backoff.
    pub(super) retries: u32,
    /// The number of failures that count towards dead-lettering the message. Outages do not.
    pub(super) used_attempts: u32,
    /// The number of consecutive attempts at this message that lost their database connection.
    disconnects: u32,
    /// The sum of the times between two blocked attempts in which other messages were processed.
    blocked_alone: Duration,
    last_failure: Option<LastFailure>,
}

#[derive(Clone, Copy)]
struct LastFailure {
    kind: ErrorKind,
    at: Instant,
    /// How many messages the consumer had processed by then.
    processed: usize,
}

impl History {
    /// Records a failure. `processed` is the number of messages that the consumer has processed.
    pub(super) fn record_failure(
        &mut self,
        error: &Error,
        processed: usize,
        breaker: &CircuitBreaker,
    ) {
        self.retries += 1;

        // A lock wait keeps the count: the lost connection's session may still hold the lock.
        if error.is_connection_lost {
            self.disconnects += 1;
        } else if error.kind != ErrorKind::Locked {
            self.disconnects = 0;
        }

        // Time counts as blocked only if the same kind of error repeats while other messages were
        // processed. If none was, the cause may be an outage, which must not dead-letter it.
        // The same holds if the consumer was paused in between, however many were processed after.
        let now = Instant::now();
        if let Some(last) = self.last_failure
            && Blame::of(error.kind) == Blame::Unclear
            && error.kind == last.kind
            && processed != last.processed
            && breaker.circuit_since(last.at) == Circuit::Closed
        {
            self.blocked_alone += now - last.at;
        }
        self.last_failure = Some(LastFailure {
            kind: error.kind,
            at: now,
            processed,
        });
    }

    /// Whether this error, which has been recorded, casts suspicion on the message. A final
    /// rejection is a decision and no suspicion, so it is no sign that every message fails.
    pub(super) fn is_suspected_of(&self, error: &Error) -> bool {
        if error.is_final_rejection() {
            return false;
        }
        let crashes_its_session = error.is_connection_lost && self.disconnects > FREE_DISCONNECTS;
        Blame::of(error.kind) == Blame::Message || crashes_its_session
    }

    pub(super) fn last_error_kind(&self) -> Option<ErrorKind> {
        self.last_failure.map(|last| last.kind)
    }
}
