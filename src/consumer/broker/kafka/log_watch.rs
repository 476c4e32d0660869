//! Checks the logs of the assigned partitions every few seconds, and keeps their ends for
//! `stalls.rs`. This has a thread of its own, so that a slow answer never holds up the polling.

use std::{
    collections::HashMap,
    io,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tokio::sync::watch;

use super::{
    group::Group,
    log_ends::{self, Answer, REQUEST_TIMEOUT},
};
use crate::consumer::lock;

const INTERVAL: Duration = Duration::from_secs(3);

/// How soon an idle thread notices that it must end.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The handle of the thread that asks.
pub(super) struct LogWatch {
    answer: watch::Receiver<Answer>,
    thread: JoinHandle<()>,
}

impl LogWatch {
    /// Starts the thread. `topics` are those of the subscription.
    pub(super) fn start(group: Arc<Group>, topics: Vec<String>) -> io::Result<Self> {
        let (reply, answer) = watch::channel(Ok(HashMap::new()));
        Ok(Self {
            answer,
            thread: thread::Builder::new()
                .name("inboxd-log-ends".to_owned())
                .spawn(move || keep_asking(&group, &topics, &reply))?,
        })
    }

    pub(super) fn latest(&self) -> Answer {
        self.answer.borrow().clone()
    }

    /// Tells the thread to end. It first finishes a request that is in progress.
    pub(super) fn stop(self) -> JoinHandle<()> {
        self.thread
    }
}

fn keep_asking(group: &Group, topics: &[String], reply: &watch::Sender<Answer>) {
    let inspector = &group.inspector;
    let mut asked_at = Instant::now();
    while !reply.is_closed() {
        // Polling discards the client's log and its errors, which would pile up otherwise.
        let _ = inspector.poll(POLL_TIMEOUT);
        if asked_at.elapsed() < INTERVAL {
            continue;
        }

        asked_at = Instant::now();
        let answer = if lock(&group.bookmarks).is_empty() {
            // A frozen broker costs the member its partitions, and the outage must stay visible.
            log_ends::leaders(inspector, topics, REQUEST_TIMEOUT).map(|_| HashMap::new())
        } else {
            group.check_logs()
        };
        let _ = reply.send(answer);
    }
}
