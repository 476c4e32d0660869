//! [`Failure`], with which a handler chooses between a retry and a dead letter.

use std::time::Duration;

use super::BoxError;

/// An error with which a handler chooses a retry or a dead letter. Its work is rolled back.
///
/// A handler may return it directly, through `anyhow`, or as a variant of its own error type that
/// is marked `#[from]`, `#[source]` or `#[error(transparent)]`.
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
/// // An error type that does not know this crate is converted: `.map_err(decide)`.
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
    /// Dead-letters the message at once. The reason is an error or a text. If the reason is a
    /// database outage, the message is retried instead.
    pub fn reject(reason: impl Into<BoxError>) -> Self {
        Self(Request::Reject(reason.into()))
    }

    /// The message is tried again until its attempts are used up, as after any other error. If 10
    /// different messages in a row fail, the consumer
    /// [pauses](super::broker#if-every-message-fails) instead.
    pub fn retry(reason: impl Into<BoxError>) -> Self {
        Self(Request::Retry(reason.into()))
    }

    /// Retries the message after this pause, without limit. Use it while another service is down.
    /// To give up, check [`Delivery::attempt`](super::broker::Delivery::attempt).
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
