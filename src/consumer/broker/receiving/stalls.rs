//! Notices a stall that causes no error, by asking the broker at regular intervals. Kafka has its
//! own way, in `kafka/stalls.rs`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::task::AbortOnDropHandle;

use crate::consumer::broker::health::{Health, Problem};

/// The time between two questions.
const INTERVAL: Duration = Duration::from_secs(4);

/// How long a question may wait for one answer of the broker.
pub(crate) const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);

/// A false `Paused` fails a readiness probe, so an election or a busy moment must not be enough.
/// With this many, a stall is reported after 25 seconds at most.
const BAD_ANSWERS_IN_A_ROW: u32 = 4;

/// Asks a broker whether one subscription is stalled.
pub(crate) trait Question: Send + 'static {
    /// `has_received` says whether a message has arrived since the previous question.
    fn ask(&mut self, has_received: bool) -> impl Future<Output = Answer> + Send;
}

pub(crate) enum Answer {
    /// Nothing is wrong. The queue may be empty, or another process may have its messages.
    Sound,
    /// The subscription does not work. The text names the cause and the remedy.
    Stalled(String),
    /// The question has failed, which changes nothing.
    Unknown,
}

/// Outlasts a source's connections, because connecting again does not prove that a stall is over.
#[derive(Default)]
pub(crate) struct Stalls {
    health: Health,
    bad_answers: AtomicU32,
}

/// Asks the questions about one subscription, until it is dropped.
pub(crate) struct Watch {
    has_received: Arc<AtomicBool>,
    _task: AbortOnDropHandle<()>,
}

impl Watch {
    pub(crate) fn record_message(&self) {
        self.has_received.store(true, Ordering::Relaxed);
    }
}

impl Stalls {
    pub(crate) fn new(health: Health) -> Arc<Self> {
        Arc::new(Self {
            health,
            ..Self::default()
        })
    }

    /// Asks the question after each interval. It has a task of its own, so that it costs a message
    /// nothing, and a busy handler cannot delay it.
    pub(crate) fn watch(self: &Arc<Self>, question: impl Question) -> Watch {
        let has_received = Arc::default();
        let asking = Arc::clone(self).keep_asking(question, Arc::clone(&has_received));
        Watch {
            has_received,
            _task: AbortOnDropHandle::new(tokio::spawn(asking)),
        }
    }

    async fn keep_asking(self: Arc<Self>, mut question: impl Question, flag: Arc<AtomicBool>) {
        let mut ticks = interval_at(Instant::now() + INTERVAL, INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let has_received = flag.swap(false, Ordering::Relaxed);
            self.record(question.ask(has_received).await);
        }
    }

    fn record(&self, answer: Answer) {
        match answer {
            Answer::Sound => {
                self.bad_answers.store(0, Ordering::Relaxed);
                self.health.resolve(Problem::PartialOutage);
            }
            Answer::Stalled(reason) => {
                if self.bad_answers.fetch_add(1, Ordering::Relaxed) + 1 >= BAD_ANSWERS_IN_A_ROW {
                    self.health.report(Problem::PartialOutage, reason);
                }
            }
            Answer::Unknown => {}
        }
    }
}
