//! Tracks a consumer's status. An outage is logged here once, not once for each waiting message.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use super::lock;

/// Reports the status of a consumer, for a readiness probe. It is cheap to clone.
///
/// # Examples
/// ```no_run
/// use axum::{Router, http::StatusCode, routing::get};
/// use inboxd::consumer::broker::{Consumer, Status};
///
/// # fn example(consumer: Consumer) -> Router {
/// let health = consumer.health();
/// Router::new().route("/readyz", get(async move || match health.status() {
///     Status::Working => StatusCode::OK,
///     _ => StatusCode::SERVICE_UNAVAILABLE,
/// }))
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Health(Arc<Mutex<Activities>>);

#[derive(Debug)]
struct Activities {
    receiving: Status,
    processing: Status,
}

/// The status of a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// The consumer has not connected to both the database and the broker yet.
    Starting,
    /// The consumer is processing or waiting for messages. While idle, it misses database outages.
    Working,
    /// The broker is unreachable, or the latest attempt hit an outage. The text is the reason.
    Paused(String),
    /// [`Consumer::run`](super::Consumer::run) has ended.
    Stopped,
}

#[derive(Clone, Copy)]
pub(super) enum Activity {
    Receiving,
    Processing,
}

impl Health {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Activities {
            receiving: Status::Starting,
            processing: Status::Working,
        })))
    }

    /// Returns the current status of the consumer.
    #[must_use]
    pub fn status(&self) -> Status {
        let activities = lock(&self.0);
        match &activities.processing {
            Status::Working => activities.receiving.clone(),
            status => status.clone(),
        }
    }

    pub(super) fn pause(&self, activity: Activity, reason: impl fmt::Display) {
        let before = self.set(activity, Status::Paused(reason.to_string()));
        if !matches!(before, Status::Paused(_)) {
            tracing::warn!(%reason, "the consumer is paused, and keeps trying");
        }
    }

    pub(super) fn resume(&self, activity: Activity) {
        if self.set(activity, Status::Working) != Status::Working
            && self.status() == Status::Working
        {
            tracing::info!("the consumer is working");
        }
    }

    pub(super) fn stop(&self) {
        self.set(Activity::Processing, Status::Stopped);
    }

    fn set(&self, activity: Activity, status: Status) -> Status {
        let mut activities = lock(&self.0);
        let current = match activity {
            Activity::Receiving => &mut activities.receiving,
            Activity::Processing => &mut activities.processing,
        };
        std::mem::replace(current, status)
    }
}
