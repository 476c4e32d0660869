//! After a failure, chooses a smaller batch, a pause or a dead letter. Outages never dead-letter.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use super::{Consumer, health::Problem, queue::Held};
use crate::consumer::{Error, ErrorKind, kind::Blame, metrics, process::split};

/// A message may lose its database connection this many times in a row without using up attempts.
/// More losses suggest that its handler crashes the session, which must not repeat for ever.
const FREE_DISCONNECTS: u32 = 8;

#[derive(Default)]
pub(super) struct History {
    /// The number of retries for any reason, including outages. It determines the backoff.
    pub(super) retries: u32,
    /// The number of failures that count towards dead-lettering the message. Outages do not.
    failures: u32,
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

impl Consumer {
    /// Decides how the messages of a failed transaction are retried:
    ///
    /// 1. A failed batch is [`split`], and uses up no attempts.
    /// 2. A rejected message is dead-lettered.
    /// 3. A postponed message waits as long as the handler has requested.
    /// 4. A failure caused by the message uses up an attempt. After the last, it is dead-lettered.
    /// 5. A message that has been blocked for too long while others passed is dead-lettered.
    /// 6. In every other case the message is retried after the backoff.
    pub(super) fn plan_retry<R>(
        &self,
        batch: &mut [Held<R>],
        error: Error,
        culprit: Option<usize>,
    ) {
        // A retry that is still blocked is no news, and says nothing about other messages.
        let is_news = batch[0]
            .history
            .last_failure
            .is_none_or(|last| last.kind != error.kind);
        match error.kind.blame() {
            Blame::Outage => self.health.pause(Problem::Processing, &error),
            // A lock timeout may mean that a migration has locked a whole table.
            blame if blame == Blame::Unclear || error.kind == ErrorKind::Locked => {
                if is_news {
                    self.health.pause(Problem::Processing, &error);
                }
            }
            _ => self.health.resume(Problem::Processing),
        }
        if let [held] = batch {
            return self.plan_for_one(held, error);
        }
        tracing::debug!(messages = batch.len(), %error, "a batch has failed and is split");
        for part in split(batch.len(), culprit) {
            let size = part.len();
            batch[part]
                .iter_mut()
                .for_each(|held| held.max_batch = size);
        }
        if let Some(culprit) = culprit.filter(|_| error.kind == ErrorKind::Postponed) {
            self.plan_for_one(&mut batch[culprit], error);
        }
    }

    fn plan_for_one<R>(&self, held: &mut Held<R>, error: Error) {
        let history = &mut held.history;
        let kind = error.kind();
        metrics::failed(&self.inbox, kind);
        held.max_batch = 1;
        history.retries += 1;
        history.disconnects = match kind {
            _ if error.is_connection_lost => history.disconnects + 1,
            // Keep the count: the lost connection's session may still hold this message's lock.
            ErrorKind::Locked => history.disconnects,
            _ => 0,
        };
        let (at, processed) = (Instant::now(), self.processed.load(Ordering::Relaxed));
        let failure = LastFailure {
            kind,
            at,
            processed,
        };
        if let Some(last) = history.last_failure.replace(failure)
            && kind.blame() == Blame::Unclear
            && last.kind == kind
            && last.processed != processed
        {
            history.blocked_alone += at - last.at;
        }
        let counts = kind.blame() == Blame::Message
            || error.is_connection_lost && history.disconnects > FREE_DISCONNECTS;
        history.failures += u32::from(counts);
        if kind == ErrorKind::Rejected
            || history.failures >= self.attempts
            || history.blocked_alone > self.patience
        {
            held.message = Err(error);
            return;
        }
        let pause = error
            .retry_after()
            .unwrap_or(self.backoff.after(history.retries));
        held.delay(pause);
        metrics::retried(&self.inbox, kind);
        if counts {
            tracing::warn!(%error, "a message has failed and is tried again later");
        } else {
            tracing::debug!(%error, "a message will be retried without using up an attempt");
        }
        held.delivery.attempt += u32::from(counts || kind == ErrorKind::Postponed);
    }
}
