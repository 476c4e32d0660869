//! The error with which a handler decides what becomes of its message.

use std::time::Duration;

use super::BoxError;

/// An error with which a handler decides what becomes of its message. The work is rolled back.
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
// The request is the source, because transparent wrappers hide an error but pass its source on.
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
    /// No attempt can succeed: the message is dead-lettered at once. The reason is an error or a
    /// text. If that error shows an outage of the database, the message waits instead.
    pub fn reject(reason: impl Into<BoxError>) -> Self {
        Self(Request::Reject(reason.into()))
    }

    /// The message is tried again until its attempts are used up, as after any other error.
    pub fn retry(reason: impl Into<BoxError>) -> Self {
        Self(Request::Retry(reason.into()))
    }

    /// The message is tried again after this pause, and never dead-lettered for it. Use it while
    /// another service is down. To give up, look at
    /// [`Delivery::attempt`](super::broker::Delivery::attempt).
    pub fn retry_after(pause: Duration, reason: impl Into<BoxError>) -> Self {
        Self(Request::RetryAfter(pause, reason.into()))
    }

    /// Whether this is [`Failure::reject`].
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
