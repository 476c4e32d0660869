//! What follows a failed attempt: a smaller batch, a pause, or a dead letter. An outage never leads
//! to a dead letter.

use super::{Consumer, health::Activity, queue::Held};
use crate::consumer::{Disposition, Error, ErrorKind, metrics};

/// Lost connections in a row that are not held against a message. More of them suggest that its
/// work crashes the session, which must not be repeated for ever.
const FREE_DISCONNECTS: u32 = 8;

/// A transaction that did not commit.
pub(super) struct Failed {
    pub(super) error: Error,
    /// The message of the batch whose handler was running.
    pub(super) culprit: Option<usize>,
    /// Whether the work lost its connection while the database answered on others.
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
    /// Decides how the messages of a failed transaction go on:
    ///
    /// 1. A batch counts against no message, because one may have failed for another's work. Its
    ///    culprit runs alone, and those before it together. Without a culprit, it is halved.
    /// 2. A rejected message is dead-lettered.
    /// 3. A postponed message waits as long as the handler has requested.
    /// 4. A failure of the message uses up an attempt. After the last it is dead-lettered.
    /// 5. In every other case it waits for the back-off.
    pub(super) fn plan_retry<R>(&self, batch: &mut [Held<R>], failed: Failed) {
        let error = &failed.error;
        // A lock on the whole inbox looks like a message in progress.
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
            // The statement of the lost connection may still be running.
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
            tracing::debug!(%error, "a message waits");
        }
        held.delivery.attempt += u32::from(counts || kind == ErrorKind::Postponed);
    }
}
