//! Tracks a consumer's status. An outage is logged here once, not once for each waiting message.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use super::lock;

/// A problem must last this long to change the status, so that a readiness probe does not flap.
pub(super) const GRACE: Duration = Duration::from_secs(2);

/// Reports the status of a consumer, for a readiness probe. It is cheap to clone.
///
/// # Examples
/// ```no_run
/// # use axum::{Router, http::StatusCode, routing::get};
/// # fn example(consumer: inboxd::consumer::broker::Consumer) -> Router {
/// let health = consumer.health();
/// Router::new().route("/readyz", get(async move || match health.status() {
///     inboxd::consumer::broker::Status::Working => StatusCode::OK,
///     _ => StatusCode::SERVICE_UNAVAILABLE,
/// }))
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Health(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The status when there is no problem.
    phase: Status,
    problems: BTreeMap<Problem, (Instant, String)>,
    logged: Status,
    waiting: (usize, Duration),
}

/// The status of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Status {
    /// The consumer has not connected to both the database and the broker yet.
    #[default]
    Starting,
    /// New messages are processed. Others may be waiting for a retry: see [`Health::waiting`].
    Working,
    /// For two seconds or more, no new message could be processed. The broker or the database has
    /// an outage, or waiting messages fill the prefetch. The text is the reason.
    Paused(String),
    /// [`Consumer::run`](super::Consumer::run) has ended.
    Stopped,
}

/// What keeps a consumer from working. The status names the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Problem {
    Broker,
    /// A message has hit an outage, and none has been committed since.
    Processing,
    /// The regular check of the database has failed.
    Database,
    PrefetchFull,
}

impl State {
    fn status(&self) -> Status {
        let mut problems = self.problems.values();
        match problems.find(|(since, _)| since.elapsed() >= GRACE) {
            Some((_, reason)) if self.phase != Status::Stopped => Status::Paused(reason.clone()),
            _ => self.phase.clone(),
        }
    }
}

impl Health {
    /// Returns the current status of the consumer.
    #[must_use]
    pub fn status(&self) -> Status {
        lock(&self.0).status()
    }

    /// Returns how many messages are received but not processed, and how long the oldest of them
    /// has waited. Both are [metrics](crate::consumer::describe_metrics) too.
    #[must_use]
    pub fn waiting(&self) -> (usize, Duration) {
        lock(&self.0).waiting
    }

    pub(super) fn set_waiting(&self, waiting: (usize, Duration)) {
        self.update(|state| state.waiting = waiting);
    }

    pub(super) fn set_phase(&self, phase: Status) {
        self.update(|state| state.phase = phase);
    }

    pub(super) fn pause(&self, problem: Problem, reason: impl fmt::Display) {
        let (now, reason) = (Instant::now(), reason.to_string());
        self.update(|state| {
            let since = state.problems.get(&problem).map_or(now, |old| old.0);
            state.problems.insert(problem, (since, reason));
        });
    }

    pub(super) fn resume(&self, problem: Problem) {
        self.update(|state| drop(state.problems.remove(&problem)));
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.0);
        change(&mut state);
        let status = state.status();
        let before = std::mem::replace(&mut state.logged, status.clone());
        drop(state);
        match (before, status) {
            (Status::Paused(_), Status::Paused(_)) | (Status::Working, Status::Working) => {}
            (_, Status::Paused(reason)) => tracing::warn!(reason, "the consumer is paused"),
            (_, Status::Working) => tracing::info!("the consumer is working"),
            _ => {}
        }
    }
}
