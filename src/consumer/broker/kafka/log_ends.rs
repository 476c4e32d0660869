//! Asks the brokers every few seconds where the assigned partitions end, for `stalls.rs`, and
//! lets `log_checks.rs` compare the logs with their marks.
//!
//! The questions have a thread and a client of their own. On the member's client, each would wait
//! behind a fetch, and would keep the member from leaving its group until it was answered.

use std::{
    collections::HashMap,
    io,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use rdkafka::{
    ClientContext, Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};
use tokio::sync::watch;

use super::{group::Group, log_checks, unacknowledged::Partition};
use crate::consumer::lock;

const INTERVAL: Duration = Duration::from_secs(3);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How soon an idle thread notices that it must end.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// A client that belongs to no group, and only asks questions.
pub(super) type Inspector = BaseConsumer<Silent>;

/// The end of each partition. The whole answer is an error if one of the leaders has not replied.
pub(super) type Answer = KafkaResult<HashMap<Partition, KafkaResult<i64>>>;

/// Logs nothing, because the member's client reports the same connection errors.
pub(super) struct Silent;

impl ClientContext for Silent {
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, _: KafkaError, _: &str) {}
}

impl ConsumerContext for Silent {}

/// The handle of the thread that asks.
pub(super) struct LogEnds {
    answer: watch::Receiver<Answer>,
    thread: JoinHandle<()>,
}

impl LogEnds {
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
    let mut was_complete = true;
    while !reply.is_closed() {
        // Polling discards the client's log and its errors, which would pile up otherwise.
        let _ = inspector.poll(POLL_TIMEOUT);
        if asked_at.elapsed() < INTERVAL {
            continue;
        }

        asked_at = Instant::now();
        let answer = if lock(&group.bookmarks).is_empty() {
            // A frozen broker costs the member its partitions, and the outage must stay visible.
            refresh_leaders(inspector, topics).map(|()| HashMap::new())
        } else {
            if !was_complete {
                // Without fetches, librdkafka would not look for new leaders for five minutes.
                let _ = refresh_leaders(inspector, topics);
            }
            log_checks::check(group, &group.bookmarks, REQUEST_TIMEOUT)
        };
        was_complete = matches!(&answer, Ok(ends) if ends.values().all(Result::is_ok));
        let _ = reply.send(answer);
    }
}

fn refresh_leaders(inspector: &Inspector, topics: &[String]) -> KafkaResult<()> {
    for topic in topics {
        inspector.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
    }
    Ok(())
}

/// Asks for the beginnings or the ends of these partitions. Under the isolation level
/// `read_committed`, a partition ends where a producer's open transaction begins.
pub(super) fn ask<'a>(
    inspector: &Inspector,
    partitions: impl IntoIterator<Item = &'a Partition>,
    edge: Offset,
    timeout: Duration,
) -> Answer {
    let questions = partitions.into_iter().map(|partition| (partition, edge));
    let mut edges = HashMap::new();
    for (partition, found) in ask_at(inspector, questions, timeout)? {
        let missing = KafkaError::OffsetFetch(Code::OffsetNotAvailable);
        edges.insert(partition, found.and_then(|offset| offset.ok_or(missing)));
    }
    Ok(edges)
}

/// Asks for the offset of each partition at a time, if it has one, with one request to each leader.
pub(super) fn ask_at<'a>(
    inspector: &Inspector,
    times: impl Iterator<Item = (&'a Partition, Offset)>,
    timeout: Duration,
) -> KafkaResult<Vec<(Partition, KafkaResult<Option<i64>>)>> {
    let mut question = TopicPartitionList::new();
    for (Partition { topic, number }, time) in times {
        question.add_partition_offset(topic, *number, time)?;
    }

    let mut offsets = Vec::new();
    if question.count() > 0 {
        for element in inspector.offsets_for_times(question, timeout)?.elements() {
            let offset = element.offset().to_raw().filter(|offset| *offset >= 0);
            offsets.push((Partition::of(&element), element.error().map(|()| offset)));
        }
    }
    Ok(offsets)
}
