//! Surveys the assigned logs every few seconds. This has a thread of its own, so that a slow answer
//! never holds up the polling. It gets a copy of the partitions' names, and changes nothing.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc,
        mpsc::{self, TryRecvError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use super::{
    partition::Partition,
    renewable::Renewable,
    survey::{Inspector, Survey},
};

const INTERVAL: Duration = Duration::from_secs(3);

/// The interval while a partition waits for an answer.
const URGENT_INTERVAL: Duration = Duration::from_millis(500);

/// How soon an idle thread notices a question, or that it must end.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The inspector is replaced after this many surveys in a row have failed.
const MAX_FAILURES: u32 = 3;

/// The handle of the thread that asks.
pub(super) struct LogWatch {
    pub(super) latest: Survey,
    /// Whether a question has not been answered yet.
    is_asking: bool,
    asked_at: Instant,
    questions: mpsc::Sender<Vec<Partition>>,
    answers: mpsc::Receiver<Survey>,
    thread: JoinHandle<()>,
}

impl LogWatch {
    /// Starts the thread. `topics` are those of the subscription.
    pub(super) fn start(
        inspector: Arc<Renewable<Inspector>>,
        topics: BTreeSet<String>,
    ) -> io::Result<Self> {
        let (questions, asked) = mpsc::channel();
        let (reply, answers) = mpsc::channel();
        Ok(Self {
            latest: Survey::empty(),
            is_asking: false,
            asked_at: Instant::now(),
            questions,
            answers,
            thread: thread::Builder::new()
                .name("inboxd-log-watch".to_owned())
                .spawn(move || keep_answering(&inspector, &topics, &asked, &reply))?,
        })
    }

    /// Asks about these partitions if the next survey is due.
    pub(super) fn ask(&mut self, is_urgent: bool, partitions: impl FnOnce() -> Vec<Partition>) {
        let interval = if is_urgent { URGENT_INTERVAL } else { INTERVAL };
        if !self.is_asking && self.asked_at.elapsed() >= interval {
            self.is_asking = self.questions.send(partitions()).is_ok();
            self.asked_at = Instant::now();
        }
    }

    /// Returns the survey that has arrived since the last call.
    pub(super) fn receive(&mut self) -> Option<&Survey> {
        self.latest = self.answers.try_recv().ok()?;
        self.is_asking = false;
        Some(&self.latest)
    }

    /// Tells the thread to end. It first finishes a survey that is in progress.
    pub(super) fn stop(self) -> JoinHandle<()> {
        self.thread
    }
}

fn keep_answering(
    inspector: &Renewable<Inspector>,
    topics: &BTreeSet<String>,
    questions: &mpsc::Receiver<Vec<Partition>>,
    reply: &mpsc::Sender<Survey>,
) {
    let mut failures = 0;
    loop {
        let client = inspector.get();
        // Polling discards the client's log and its errors, which would pile up otherwise.
        let _ = client.poll(POLL_TIMEOUT);
        let partitions = match questions.try_recv() {
            Ok(partitions) => partitions,
            Err(TryRecvError::Empty) => continue,
            Err(TryRecvError::Disconnected) => return,
        };
        let survey = Survey::take(&client, topics, partitions);
        failures = if survey.error.is_some() {
            failures + 1
        } else {
            0
        };
        if reply.send(survey).is_err() {
            return;
        }
        if failures == MAX_FAILURES {
            inspector.renew(&client);
            failures = 0;
        }
    }
}
