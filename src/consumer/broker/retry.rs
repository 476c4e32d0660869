//! After a failure, chooses a smaller batch, a pause or a dead letter. Outages never dead-letter.

use super::{Consumer, health::Activity, queue::Held};
use crate::consumer::{Disposition, Error, ErrorKind, metrics};

/// A message may lose its database connection this many times in a row without using up attempts.
/// More losses suggest that its handler crashes the session, which must not repeat for ever.
const FREE_DISCONNECTS: u32 = 8;

pub(super) struct Failed {
    pub(super) error: Error,
    /// The index in the batch of the message whose handler was running when the transaction failed.
    pub(super) culprit: Option<usize>,
    /// True if this transaction lost its connection although the database answers new queries.
    pub(super) is_disconnect: bool,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self {
            error,
            culprit: None,
            is_disconnect: false,
        }
    }
}

impl Consumer {
    /// Decides how the messages of a failed transaction are retried:
    ///
    /// 1. A failed batch uses up no attempts. The message whose handler failed is retried alone,
    ///    and those before it together. If no handler was running, the batch is halved.
    /// 2. A rejected message is dead-lettered.
    /// 3. A postponed message waits as long as the handler has requested.
    /// 4. A failure caused by the message uses up an attempt. After the last, it is dead-lettered.
    /// 5. In every other case the message is retried after the backoff.
    pub(super) fn plan_retry<R>(&self, batch: &mut [Held<R>], failed: Failed) {
        let error = &failed.error;
        // `InProgress` is a lock timeout, and may mean that the whole inbox table is locked.
        if error.disposition() == Disposition::Pause || error.kind() == ErrorKind::InProgress {
            self.health.pause(Activity::Processing, error);
        } else {
            self.health.resume(Activity::Processing);
        }
        if let [held] = batch {
            return self.plan_for_one(held, failed);
        }
        tracing::debug!(messages = batch.len(), %error, "a batch has failed and is split");
        let Some(culprit) = failed.culprit else {
            let half = batch.len().div_ceil(2);
            return batch.iter_mut().for_each(|held| held.max_batch = half);
        };
        batch[..culprit]
            .iter_mut()
            .for_each(|held| held.max_batch = culprit);
        batch[culprit].max_batch = 1;
        if error.kind() == ErrorKind::Postponed {
            self.plan_for_one(&mut batch[culprit], failed);
        }
    }

    fn plan_for_one<R>(&self, held: &mut Held<R>, failed: Failed) {
        let (error, history) = (failed.error, &mut held.history);
        let kind = error.kind();
        metrics::failed(&self.inbox, kind);
        held.max_batch = 1;
        history.retries += 1;
        history.disconnects = match kind {
            _ if failed.is_disconnect => history.disconnects + 1,
            // Keep the count: the lost connection's session may still hold this message's lock.
            ErrorKind::InProgress => history.disconnects,
            _ => 0,
        };
        let counts = failed.is_disconnect && history.disconnects > FREE_DISCONNECTS
            || matches!(
                kind,
                ErrorKind::Handler | ErrorKind::RolledBack | ErrorKind::Database
            );
        history.failures += u32::from(counts);
        if error.disposition() == Disposition::Reject || history.failures >= self.attempts {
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
