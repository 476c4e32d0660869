//! A member of a Kafka consumer group. It polls on a separate thread, so that a slow handler cannot
//! make the group evict the member and reassign its partitions.

use std::{
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    Offset,
    consumer::Consumer,
    error::{KafkaError, KafkaResult},
    message::{Message, OwnedMessage},
};
use tokio::sync::{mpsc, oneshot};

use super::{
    buffer::{self, Record},
    commit_offsets,
    group::Client,
    unacknowledged::{Partition, Place},
};
use crate::consumer::{
    BoxError,
    broker::{panics, source::SourceError},
    lock,
};

/// If the buffer stays full for this long, the polling thread pauses its Kafka partitions. The wait
/// is short because a member that stops polling is evicted from its group.
const PAUSE_AFTER: Duration = Duration::from_secs(1);

const POLL_TIMEOUT: Duration = Duration::from_millis(100);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the offsets to commit are passed to librdkafka.
const STORE_INTERVAL: Duration = Duration::from_millis(100);

/// Further transient errors are dropped while this many have not been read.
const MAX_UNREAD_ERRORS: usize = 16;

/// The handle of the polling thread. Dropping it commits the last offsets and leaves the group.
pub(super) struct Member {
    /// A weak reference, because dropping the Kafka client blocks and must not stall an async task.
    pub(super) client: Weak<Client>,
    records: buffer::Reader,
    errors: mpsc::Receiver<SourceError>,
    ended: oneshot::Receiver<()>,
}

impl Member {
    /// Subscribes to the topics, and starts the polling thread.
    pub(super) fn join(client: Client, topics: &[String]) -> Result<Self, BoxError> {
        let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
        client.subscribe(&topics)?;

        let client = Arc::new(client);
        let (writer, reader) = buffer::channel();
        let (error_sender, errors) = mpsc::channel(MAX_UNREAD_ERRORS);
        let (end_sender, ended) = oneshot::channel();
        let member = Self {
            client: Arc::downgrade(&client),
            records: reader,
            errors,
            ended,
        };
        let poller = Poller {
            client,
            records: writer,
            errors: error_sender,
            is_paused: false,
        };

        thread::Builder::new()
            .name("inboxd-kafka".to_owned())
            .spawn(move || {
                poller.run();
                let _ = end_sender.send(());
            })?;
        Ok(member)
    }

    /// Waits for the next record. An error that is waiting is returned before any record.
    pub(super) async fn next(&mut self) -> Result<Record, SourceError> {
        tokio::select! {
            biased;
            Some(error) = self.errors.recv() => Err(error),
            record = self.records.next() => Ok(record.ok_or("the Kafka client has failed")?),
        }
    }

    /// Whether the polling thread has ended, and all of its errors have been read.
    pub(super) fn has_ended(&self) -> bool {
        self.records.is_closed() && self.errors.is_empty()
    }

    /// Discards the transient errors that have been reported, and fails at a permanent one.
    pub(super) fn clear_transient_errors(&mut self) -> Result<(), SourceError> {
        while let Ok(error) = self.errors.try_recv() {
            if let SourceError::Permanent(_) = error {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Stops the polling thread, and waits until it has left the group.
    pub(super) async fn leave(self) {
        // Closing the buffer stops the thread. Closing `errors` frees it if it waits to send one.
        drop(self.records);
        drop(self.errors);
        let _ = self.ended.await;
    }
}

/// The polling thread.
struct Poller {
    client: Arc<Client>,
    records: buffer::Writer,
    errors: mpsc::Sender<SourceError>,
    is_paused: bool,
}

impl Poller {
    /// Polls until the member is dropped or the client fails, and then leaves the group.
    fn run(mut self) {
        let result = panics::catch(|| self.poll_until_closed()).unwrap_or_else(|panic| {
            let reason = format!("the thread that polls Kafka has panicked: {panic}");
            Err(SourceError::permanent(reason))
        });
        if let Err(error) = result {
            // This fails only if the member has been dropped.
            let _ = self.errors.blocking_send(error);
        }

        // The order matters. Store the offsets first, because revoking forgets them. Revoke before
        // leaving, so that the consumer drops its records before another member receives them.
        self.store_offsets();
        self.client.context().partitions.revoke_all();
        self.client.context().outages.clear();
        // Close the buffer now, so that the consumer need not wait until the group is left.
        drop(self.records);
        leave_group(&self.client);
    }

    /// Receives records until the member is dropped or the client fails.
    ///
    /// Only a permanent error is returned. A fatal error of librdkafka is logged and ends the loop
    /// with `Ok`, so that the source reconnects with a new client.
    fn poll_until_closed(&mut self) -> Result<(), SourceError> {
        let mut stored_at = Instant::now();
        while !self.records.is_closed() {
            match self.poll() {
                Ok(Some(message)) => self.track_and_buffer(message),
                Ok(None) => {}
                Err(error @ KafkaError::MessageConsumptionFatal(_)) => {
                    tracing::warn!(%error, "the Kafka client has failed, and will be replaced");
                    break;
                }
                Err(error) => self.report_if_transient(&error)?,
            }

            if stored_at.elapsed() >= STORE_INTERVAL {
                self.pass_transaction_markers();
                self.store_offsets();
                self.check_for_outages();
                stored_at = Instant::now();
            }
            self.flush_with_backpressure();
        }
        Ok(())
    }

    fn store_offsets(&self) {
        commit_offsets::store_offsets(&self.client, &self.client.context().partitions);
    }

    /// Lets the offsets move past transaction markers and aborted records, which librdkafka reads
    /// but never delivers. Otherwise the group would always lag behind a transactional producer.
    ///
    /// Every record that was polled must have been tracked by now, or its offset would be passed.
    fn pass_transaction_markers(&self) {
        let Ok(positions) = self.client.position() else {
            return;
        };
        for position in positions.elements() {
            if let Offset::Offset(next) = position.offset() {
                let partitions = &self.client.context().partitions;
                partitions.advance(&Partition::of(&position), next);
            }
        }
    }

    fn check_for_outages(&self) {
        if let Ok(assignment) = self.client.assignment() {
            let assigned: Vec<_> = assignment.elements().iter().map(Partition::of).collect();
            let outages = &self.client.context().outages;
            outages.check(&assigned, !self.is_paused);
        }
    }

    /// Waits briefly for a record, and copies it out of librdkafka's memory.
    fn poll(&self) -> KafkaResult<Option<OwnedMessage>> {
        let message = self.client.poll(POLL_TIMEOUT).transpose()?;
        Ok(message.map(|message| message.detach()))
    }

    /// Passes a transient error to the consumer, and returns a permanent one. An error from which
    /// librdkafka recovers by itself is only logged.
    fn report_if_transient(&self, error: &KafkaError) -> Result<(), SourceError> {
        match self.client.context().take_error(error) {
            Some(error @ SourceError::Permanent(_)) => Err(error),
            Some(error @ SourceError::Transient(_)) => {
                // If the channel is full, the consumer has enough errors to read.
                let _ = self.errors.try_send(error);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Tracks a record and buffers it. If it begins a segment, the position is committed first.
    fn track_and_buffer(&mut self, message: OwnedMessage) {
        let partition = Partition {
            topic: message.topic().to_owned(),
            number: message.partition(),
        };
        let partitions = &self.client.context().partitions;
        let tracked = partitions.receive(&partition, message.offset());
        if tracked.place == Place::Truncated {
            tracing::warn!(
                topic = partition.topic,
                partition = partition.number,
                offset = message.offset(),
                "the log of a Kafka partition was truncated; the consumer group continues from \
                 the offset shown in this log line"
            );
        }
        if tracked.place.begins_segment() {
            let position = lock(&tracked.segment).position();
            let commit = || commit_offsets::commit_and_wait(&self.client, &partition, position);
            if let Err(error) = self.client.context().outages.await_coordinator(commit) {
                tracing::warn!(%error, "could not commit the starting offset of a Kafka partition");
            }
        }

        self.records.push(Record {
            message,
            segment: tracked.segment,
        });
    }

    /// Passes the received records to the consumer. If its buffer stays full, the partitions are
    /// paused until half of it is free. Pausing is costly: librdkafka discards what it has fetched.
    fn flush_with_backpressure(&mut self) {
        // Waiting only serves to avoid a pause, so do not wait while the partitions are paused.
        let max_wait = if self.is_paused {
            Duration::ZERO
        } else {
            PAUSE_AFTER
        };
        self.records.flush(max_wait);

        let is_still_crowded = self.is_paused && !self.records.is_half_empty();
        let must_pause = self.records.has_overflow() || is_still_crowded;

        // Pause again each time, because a rebalance may have added a partition.
        if must_pause || self.is_paused {
            self.is_paused = must_pause;
            if let Err(error) = self.pause_or_resume() {
                tracing::warn!(%error, "could not pause or resume the assigned Kafka partitions");
            }
        }
    }

    /// Applies `is_paused` to all partitions that are assigned now.
    fn pause_or_resume(&self) -> KafkaResult<()> {
        let partitions = self.client.assignment()?;
        if self.is_paused {
            self.client.pause(&partitions)
        } else {
            self.client.resume(&partitions)
        }
    }
}

/// Commits the last offsets and leaves the group, so other members take over without a timeout.
fn leave_group(client: &Client) {
    client.unsubscribe();
    let start = Instant::now();
    while has_partitions(client) && start.elapsed() < LEAVE_TIMEOUT {
        // Polling runs the callbacks of the rebalance. Records that still arrive are not needed.
        let _ = client.poll(POLL_TIMEOUT);
    }
}

fn has_partitions(client: &Client) -> bool {
    client.assignment().is_ok_and(|list| list.count() > 0)
}
