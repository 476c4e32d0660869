//! Asks the brokers every few seconds where the assigned partitions end, for `stalls.rs`.
//!
//! The questions have a thread and a client of their own. On the member's client, each would wait
//! behind a fetch, and would keep the member from leaving its group until it was answered.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Weak},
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

use super::unacknowledged::Partition;

const INTERVAL: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// A weak reference, because dropping a Kafka client blocks and must not stall an async task.
    pub(super) inspector: Weak<Inspector>,
    assigned: watch::Sender<Vec<Partition>>,
    answer: watch::Receiver<Answer>,
    thread: JoinHandle<()>,
}

impl LogEnds {
    /// Starts the thread. `topics` are those of the subscription.
    pub(super) fn start(inspector: Inspector, topics: Vec<String>) -> io::Result<Self> {
        let inspector = Arc::new(inspector);
        let (assigned, question) = watch::channel(Vec::new());
        let (reply, answer) = watch::channel(Ok(HashMap::new()));
        Ok(Self {
            inspector: Arc::downgrade(&inspector),
            assigned,
            answer,
            thread: thread::Builder::new()
                .name("inboxd-log-ends".to_owned())
                .spawn(move || keep_asking(&inspector, &topics, &question, &reply))?,
        })
    }

    /// Sets the partitions for the next question, and returns the answer to the previous one.
    pub(super) fn follow(&self, assigned: Vec<Partition>) -> Answer {
        self.assigned.send_replace(assigned);
        self.answer.borrow().clone()
    }

    /// Tells the thread to end. It first finishes a request that is in progress.
    pub(super) fn stop(self) -> JoinHandle<()> {
        self.thread
    }
}

fn keep_asking(
    inspector: &Inspector,
    topics: &[String],
    question: &watch::Receiver<Vec<Partition>>,
    reply: &watch::Sender<Answer>,
) {
    let mut asked_at = Instant::now();
    let mut was_complete = true;
    while !reply.is_closed() {
        // Polling discards the client's log and its errors, which would pile up otherwise.
        let _ = inspector.poll(POLL_TIMEOUT);
        if asked_at.elapsed() < INTERVAL {
            continue;
        }

        asked_at = Instant::now();
        let assigned = question.borrow().clone();
        let answer = if assigned.is_empty() {
            // A frozen broker costs the member its partitions, and the outage must stay visible.
            refresh_leaders(inspector, topics).map(|()| HashMap::new())
        } else {
            if !was_complete {
                // Without fetches, librdkafka would not look for new leaders for five minutes.
                let _ = refresh_leaders(inspector, topics);
            }
            ask(inspector, &assigned, REQUEST_TIMEOUT)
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

/// Asks for the ends of these partitions, with one request to each leader. Under the isolation
/// level `read_committed`, a partition ends where a producer's open transaction begins.
pub(super) fn ask<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    partitions: &[Partition],
    timeout: Duration,
) -> Answer {
    let mut question = TopicPartitionList::new();
    for Partition { topic, number } in partitions {
        question.add_partition_offset(topic, *number, Offset::End)?;
    }

    let mut ends = HashMap::new();
    for element in client.offsets_for_times(question, timeout)?.elements() {
        let end = element.error().and_then(|()| match element.offset() {
            Offset::Offset(end) => Ok(end),
            _ => Err(KafkaError::OffsetFetch(Code::OffsetNotAvailable)),
        });
        ends.insert(Partition::of(&element), end);
    }
    Ok(ends)
}
