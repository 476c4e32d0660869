//! Notices a stall that causes no error: a source that receives nothing asks its broker why. Kafka
//! has its own way, in `kafka/stalls.rs`.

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

/// Asks a broker why no message arrives.
pub(crate) trait Question: Send + 'static {
    fn ask(&mut self) -> impl Future<Output = Answer> + Send;
}

pub(crate) enum Answer {
    /// Nothing is wrong. The queue may be empty, or another process may have its messages.
    Sound,
    /// No message can arrive. The text names the cause and the remedy.
    Stalled(String),
    /// The question has failed, which changes nothing.
    Unknown,
}

/// Outlasts a source's connections, because connecting again does not prove that a stall is over.
#[derive(Default)]
pub(crate) struct Stalls {
    health: Health,
    has_received: AtomicBool,
    bad_answers: AtomicU32,
}

impl Stalls {
    pub(crate) fn new(health: Health) -> Arc<Self> {
        Arc::new(Self {
            health,
            ..Self::default()
        })
    }

    /// Records that messages flow, which makes the next question needless.
    pub(crate) fn record_message(&self) {
        self.has_received.store(true, Ordering::Relaxed);
    }

    /// Asks the question after each interval without a message, until the handle is dropped. It has
    /// a task of its own, so that it costs a message nothing, and a busy handler cannot delay it.
    pub(crate) fn watch(self: &Arc<Self>, mut question: impl Question) -> AbortOnDropHandle<()> {
        let stalls = Arc::clone(self);
        AbortOnDropHandle::new(tokio::spawn(async move {
            let mut ticks = interval_at(Instant::now() + INTERVAL, INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                if stalls.has_received.swap(false, Ordering::Relaxed) {
                    stalls.record(Answer::Sound);
                } else {
                    stalls.record(question.ask().await);
                }
            }
        }))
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
