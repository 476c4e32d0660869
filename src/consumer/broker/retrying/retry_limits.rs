//! Limits the retries of a message: how long it waits, and when it is dead-lettered instead.
//! Outages never dead-letter it.

use std::time::Duration;

use tokio::time::Instant;

use super::pause::{Effect, FailedMessage, Pause};
use crate::consumer::{
    Error, ErrorKind, backoff::Backoff, broker::timeouts::DEFAULT_BACKOFF, retry_rules::Blame,
};

/// A message may lose its database connection this many times in a row without using up attempts.
/// More losses suggest that its handler crashes the session, which must not repeat for ever.
const FREE_DISCONNECTS: u32 = 8;

/// The user's limits for retries.
pub(crate) struct RetryPolicy {
    pub(crate) attempts: u32,
    pub(crate) backoff: Backoff,
    pub(crate) patience: Duration,
}

/// The next step for a message that has failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Retry { after: Duration, uses_attempt: bool },
    DeadLetter,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts: 8,
            backoff: DEFAULT_BACKOFF,
            patience: Duration::from_secs(600),
        }
    }
}

impl RetryPolicy {
    /// Decides about a message whose history already includes this error, and counts the failure
    /// towards its attempts and towards the pause.
    ///
    /// 1. A message that was rejected with `Failure::reject` is dead-lettered.
    /// 2. Any other message is dead-lettered only if it has no valid inbox row, has used up its
    ///    attempts, or has been blocked for too long while others passed. The pause can postpone
    ///    that.
    /// 3. If the consumer was paused during the attempt, the failure neither uses up an attempt nor
    ///    dead-letters the message, unless the pause needs the message's room.
    /// 4. A postponed message waits as long as the handler has requested.
    /// 5. In every other case the message is retried after the backoff.
    pub(crate) fn decide(
        &self,
        history: &mut History,
        error: &Error,
        failed: FailedMessage,
        pause: &mut Pause,
        now: Instant,
    ) -> Decision {
        if error.is_final_rejection() {
            return Decision::DeadLetter;
        }
        let started_at = failed.attempt.started_at;
        let may_be_at_fault = history.may_be_at_fault(error);
        let is_hopeless = error.kind == ErrorKind::Rejected
            || (may_be_at_fault && history.used_attempts + 1 >= self.attempts)
            || (history.blocked_alone > self.patience && Blame::of(error.kind) == Blame::Unclear);
        let effect = if may_be_at_fault {
            pause.record_failure(failed, is_hopeless, now)
        } else {
            Effect::None
        };
        let is_excused = match effect {
            Effect::DeadLetterToMakeRoom => return Decision::DeadLetter,
            Effect::UseAttempt => false,
            // This failure itself may have started the pause. An attempt that overlaps a pause may
            // have failed for the same cause as all the others, even if the pause has ended since.
            Effect::None => pause.was_paused_since(started_at),
        };
        if is_hopeless && !is_excused && pause.permit_dead_letter(now) {
            return Decision::DeadLetter;
        }

        let uses_attempt = may_be_at_fault && !is_excused && !is_hopeless;
        history.used_attempts += u32::from(uses_attempt);
        let backoff = || self.backoff.pause_after(history.retries);
        Decision::Retry {
            after: error.retry_after().unwrap_or_else(backoff),
            uses_attempt,
        }
    }
}

/// The failures of one message in this run.
#[derive(Default)]
pub(crate) struct History {
    /// The number of retries for any reason, including outages. It determines the backoff.
    pub(crate) retries: u32,
    /// The number of failures that count towards dead-lettering the message. Outages do not.
    used_attempts: u32,
    /// The number of consecutive attempts at this message that lost their database connection.
    disconnects: u32,
    /// The sum of the times between two blocked attempts in which other messages were processed.
    blocked_alone: Duration,
    first_failed_at: Option<Instant>,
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
    pub(crate) fn record_failure(
        &mut self,
        error: &Error,
        processed: usize,
        pause: &Pause,
        now: Instant,
    ) {
        self.retries += 1;
        self.first_failed_at.get_or_insert(now);

        // A lock wait keeps the count: the lost connection's session may still hold the lock.
        if error.is_connection_lost {
            self.disconnects += 1;
        } else if error.kind != ErrorKind::Locked {
            self.disconnects = 0;
        }

        // Time counts as blocked only if the same kind of error repeats while other messages were
        // processed. If none was, the cause may be an outage, which must not dead-letter it.
        // The same holds if the consumer was paused in between, however many were processed after.
        if let Some(last) = self.last_failure
            && Blame::of(error.kind) == Blame::Unclear
            && error.kind == last.kind
            && processed != last.processed
            && !pause.was_paused_since(last.at)
        {
            self.blocked_alone += now - last.at;
        }
        self.last_failure = Some(LastFailure {
            kind: error.kind,
            at: now,
            processed,
        });
    }

    /// Whether any of the failures counts towards dead-lettering the message.
    pub(crate) fn counts(&self) -> bool {
        self.used_attempts > 0 || !self.blocked_alone.is_zero()
    }

    /// Adds the failures of an earlier delivery. The time in between does not count as blocked.
    pub(crate) fn add_earlier(&mut self, earlier: &Self) {
        self.retries += earlier.retries;
        self.used_attempts += earlier.used_attempts;
        self.blocked_alone += earlier.blocked_alone;
    }

    /// Whether the message or its handler may have caused this error, which has been recorded.
    pub(crate) fn may_be_at_fault(&self, error: &Error) -> bool {
        let crashes_its_session = error.is_connection_lost && self.disconnects > FREE_DISCONNECTS;
        Blame::of(error.kind) == Blame::Message || crashes_its_session
    }

    /// The time since the message's first failure.
    pub(crate) fn failing_for(&self, now: Instant) -> Duration {
        self.first_failed_at.map_or(Duration::ZERO, |at| now - at)
    }

    /// Whether the last recorded failure had the same kind as this error. Between two lost
    /// connections, a wait for the locks of the abandoned transaction does not count.
    pub(crate) fn is_repeated(&self, error: &Error) -> bool {
        self.last_failure
            .is_some_and(|last| last.kind == error.kind)
            || (error.is_connection_lost && self.disconnects > 0)
    }
}
