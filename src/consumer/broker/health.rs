//! Tracks a consumer's status. An outage is logged here once, not once for each waiting message.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use crate::consumer::lock;

/// A problem must last this long to change the status, so that a readiness probe does not flap.
pub(crate) const GRACE: Duration = Duration::from_secs(2);

/// A handle that reports the status of a consumer, for example to a readiness probe. You obtain it
/// from [`Consumer::health`](super::Consumer::health), and it is cheap to clone.
///
/// Do not use it for a liveness probe that restarts the process. When every message fails, the
/// consumer [pauses](super#if-every-message-fails) to keep good messages out of the dead-letter
/// queue. A restart ends that pause, so each restart can dead-letter up to 10 more messages.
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
    /// Whether the source has yet to be accepted by its consumer group.
    is_joining: bool,
    problems: BTreeMap<Problem, Report>,
    /// The status at the last update. Only a change is logged.
    logged: Status,
    waiting: Waiting,
}

#[derive(Debug)]
struct Report {
    since: Instant,
    reason: String,
}

/// The status of a consumer, as [`Health::status`] returns it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Status {
    /// The consumer has not yet connected to both the database and the broker, or has not yet
    /// joined its Kafka consumer group.
    #[default]
    Starting,
    /// The consumer is processing new messages. Some messages may still be waiting for a retry (see
    /// [`Health::waiting`]).
    Working,
    /// One of the following problems has lasted for at least two seconds. The string describes it.
    ///
    /// - The broker or the database has an outage.
    /// - The broker does not accept a dead letter.
    /// - [Every message fails](super#if-every-message-fails).
    /// - Waiting messages have filled the [prefetch](super::Consumer::with_prefetch), so the
    ///   consumer has no room for a new message.
    /// - A RabbitMQ queue has no leader or no majority, or its connection is silent. A JetStream
    ///   consumer is paused, or NATS refuses its acknowledgements. These take up to 30 seconds to
    ///   detect.
    /// - Kafka has a partial outage: a broker does not answer, a partition cannot be fetched, the
    ///   group has no coordinator or cannot be joined, or offsets cannot be committed. These take
    ///   up to a minute to detect (see `docs/kafka.md`). The consumer processes what it can fetch.
    /// - A Kafka partition is halted, until you reset the group's offset.
    Paused(String),
    /// [`Consumer::run`](super::Consumer::run) has ended.
    Stopped,
}

/// A summary of the messages that a consumer has received but has not yet finished processing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiting {
    /// The number of messages, including those that are currently being processed.
    pub messages: usize,
    /// The time since the consumer received the oldest of these messages, or zero if there are
    /// none.
    pub oldest: Duration,
}

/// A reason why a consumer does not work. If there are several, the status names the first in this
/// list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Problem {
    Broker,
    /// A message has hit an outage, and none has been committed since.
    Processing,
    /// A check of the database has failed: see `check.rs` and `full_pool.rs`.
    Database,
    /// A message that the consumer holds could not be dead-lettered.
    DeadLetter,
    /// The consumer is paused: see `pause.rs`.
    EveryMessageFails,
    PrefetchFull,
    /// The consumer is connected, but makes no progress or cannot use its group: see
    /// `receiving/stalls.rs` and `kafka/outages.rs`.
    #[cfg(any(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
    PartialOutage,
}

impl State {
    fn status(&self) -> Status {
        if self.phase == Status::Stopped {
            return Status::Stopped;
        }
        let lasting = self
            .problems
            .values()
            .find(|report| report.since.elapsed() >= GRACE);
        match lasting {
            Some(report) => Status::Paused(report.reason.clone()),
            None if self.is_joining => Status::Starting,
            None => self.phase.clone(),
        }
    }
}

impl Health {
    /// Returns the current status of the consumer.
    #[must_use]
    pub fn status(&self) -> Status {
        lock(&self.0).status()
    }

    /// Returns the number of messages that the consumer has received but has not yet finished
    /// processing, and how long the oldest of them has waited. Both values are also available as
    /// [metrics](crate::consumer::describe_metrics).
    #[must_use]
    pub fn waiting(&self) -> Waiting {
        lock(&self.0).waiting
    }

    pub(crate) fn set_waiting(&self, waiting: Waiting) {
        self.update(|state| state.waiting = waiting);
    }

    /// Sets the status that applies while no problem has lasted for [`GRACE`]. `Stopped` applies
    /// regardless of problems.
    pub(crate) fn set_phase(&self, phase: Status) {
        self.update(|state| state.phase = phase);
    }

    /// While this is set, a consumer that has connected is still `Starting`.
    #[cfg(feature = "kafka")]
    pub(crate) fn set_joining(&self, is_joining: bool) {
        self.update(|state| state.is_joining = is_joining);
    }

    /// Records a problem. If it is known already, only its reason changes.
    pub(crate) fn report(&self, problem: Problem, reason: impl fmt::Display) {
        let reason = reason.to_string();
        self.update(|state| {
            let since = match state.problems.get(&problem) {
                Some(known) => known.since,
                None => Instant::now(),
            };
            state.problems.insert(problem, Report { since, reason });
        });
    }

    pub(crate) fn resolve(&self, problem: Problem) {
        self.update(|state| {
            state.problems.remove(&problem);
        });
    }

    /// Changes the state, and logs it if the consumer has paused or begun to work.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.0);
        change(&mut state);
        let status = state.status();
        let before = std::mem::replace(&mut state.logged, status.clone());
        drop(state);

        match status {
            Status::Paused(reason) if !matches!(before, Status::Paused(_)) => {
                tracing::warn!(reason, "the consumer is paused");
            }
            Status::Working if before != Status::Working => {
                tracing::info!("the consumer is working");
            }
            Status::Starting | Status::Working | Status::Paused(_) | Status::Stopped => {}
        }
    }
}
