//! [`Failure`], with which a handler chooses between a retry and a dead letter.

use std::time::Duration;

use super::BoxError;

/// An error that a handler returns to choose whether its message is retried or moved to the
/// dead-letter queue. In both cases, the handler's work is rolled back.
///
/// A handler can return a `Failure` directly, inside an `anyhow::Error`, or inside a variant of its
/// own error type. Such a variant must be marked `#[from]`, `#[source]` or `#[error(transparent)]`.
///
/// A `broker::Consumer` carries out the handler's choice. If you call
/// [`Inbox::process`](super::Inbox::process) yourself, it returns an error, and
/// [`Error::disposition`](super::Error::disposition) tells you what to do with the message.
///
/// # Examples
/// ```
/// use std::time::Duration;
/// use inboxd::consumer::Failure;
///
/// fn parse(payload: &[u8]) -> anyhow::Result<i64> {
///     Ok(serde_json::from_slice(payload).map_err(Failure::reject)?)
/// }
///
/// // If your error type does not contain a `Failure`, convert it with `.map_err(decide)`.
/// #[derive(Debug, thiserror::Error)]
/// enum OrderError {
///     #[error("the amount is negative")]
///     Negative,
///     #[error("the warehouse does not answer")]
///     WarehouseDown,
///     #[error(transparent)]
///     Database(#[from] sqlx::Error),
/// }
///
/// fn decide(error: OrderError) -> Failure {
///     match error {
///         OrderError::Negative => Failure::reject(error),
///         OrderError::WarehouseDown => Failure::retry_after(Duration::from_secs(30), error),
///         OrderError::Database(_) => Failure::retry(error),
///     }
/// }
/// assert!(decide(OrderError::Negative).is_rejection());
/// ```
// `Request` is a source so that it can still be found behind an `#[error(transparent)]` wrapper.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(#[source] Request);

#[derive(Debug, thiserror::Error)]
pub(super) enum Request {
    #[error("{0}")]
    Reject(#[source] BoxError),
    #[error("{0}")]
    Retry(#[source] BoxError),
    #[error("{1}")]
    RetryAfter(Duration, #[source] BoxError),
}

impl Failure {
    /// Creates a failure that moves the message to the dead-letter queue immediately, without a
    /// retry. `reason` can be an error or a string.
    ///
    /// If `reason` is an error that indicates a database outage, the message is retried instead.
    pub fn reject(reason: impl Into<BoxError>) -> Self {
        Self(Request::Reject(reason.into()))
    }

    /// Creates a failure that causes the message to be retried, as any other error from a handler
    /// does. When the message has used up its attempts, it is moved to the dead-letter queue.
    ///
    /// If 10 different messages fail in a row (the default threshold), the consumer pauses. Do not
    /// rely on that during an outage of another service, but return [`Failure::retry_after`].
    pub fn retry(reason: impl Into<BoxError>) -> Self {
        Self(Request::Retry(reason.into()))
    }

    /// Creates a failure that causes the message to be retried after waiting for `pause`. Use it
    /// while another service that the handler needs is unavailable.
    ///
    /// This failure does not use up any of the message's attempts, so the number of retries is
    /// unlimited. To give up eventually, check `Delivery::attempt` in the handler, and return
    /// [`Failure::reject`]. A long outage reaches such a limit too, and then dead-letters good
    /// messages.
    pub fn retry_after(pause: Duration, reason: impl Into<BoxError>) -> Self {
        Self(Request::RetryAfter(pause, reason.into()))
    }

    /// Returns whether this failure was created with [`Failure::reject`].
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        matches!(self.0, Request::Reject(_))
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        Self::retry(error)
    }
}
