//! A member of a Kafka consumer group. It polls on a separate thread, so that a slow handler cannot
//! make the group evict the member and reassign its partitions.

use std::{
    sync::{Arc, Mutex, Weak},
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::Consumer,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};
use tokio::sync::{mpsc, oneshot};

use super::{
    bookmarks::State,
    buffer::{self, Record},
    commit_offsets,
    errors::{self, Consequence},
    group::Client,
    log_ends::Inspector,
    log_watch::LogWatch,
    record::{self, Origin},
    unacknowledged::{Partition, Place, Segment},
};
use crate::consumer::{
    BoxError,
    broker::{delivery::RawDelivery, panics, source::SourceError},
    lock,
};

/// How long a record may wait for room before the member polls again. A member that stops polling
/// is evicted from its group, and learns of no rebalance and no outage.
const MAX_WAIT_FOR_ROOM: Duration = Duration::from_secs(1);

const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// How long the received records may take at a damaged batch or before a rewind. The next start
/// continues with the rest.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the offsets to commit are passed to librdkafka.
const STORE_INTERVAL: Duration = Duration::from_millis(100);

/// Further transient errors are dropped while this many have not been read.
const MAX_UNREAD_ERRORS: usize = 16;

/// The handle of the polling thread. Dropping it commits the last offsets and leaves the group.
pub(super) struct Member {
    /// A weak reference, because dropping a Kafka client blocks and must not stall an async task.
    pub(super) inspector: Weak<Inspector>,
    records: buffer::Reader,
    errors: mpsc::Receiver<SourceError>,
    /// The polling thread closes this channel when it ends.
    ended: oneshot::Sender<()>,
}

impl Member {
    /// Subscribes to the topics, and starts the polling thread.
    pub(super) fn join(client: Client, topics: &[String]) -> Result<Self, BoxError> {
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        client.subscribe(&names)?;

        let log_watch = LogWatch::start(Arc::clone(client.context()), topics.to_vec())?;
        let (writer, reader) = buffer::channel();
        let (error_sender, errors) = mpsc::channel(MAX_UNREAD_ERRORS);
        let (ended, running) = oneshot::channel();
        let member = Self {
            inspector: Arc::downgrade(&client.context().inspector),
            records: reader,
            errors,
            ended,
        };
        let poller = Poller {
            client,
            log_watch,
            records: writer,
            errors: error_sender,
            is_paused: false,
        };

        thread::Builder::new()
            .name("inboxd-kafka".to_owned())
            .spawn(move || {
                poller.run();
                drop(running);
            })?;
        Ok(member)
    }

    /// Waits for the next record. An error that is waiting is returned before any record.
    pub(super) async fn next(&mut self) -> Result<Record, SourceError> {
        tokio::select! {
            biased;
            Some(error) = self.errors.recv() => Err(error),
            record = self.records.next() => Ok(record.ok_or("the Kafka client must be replaced")?),
        }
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

    /// Whether this member has stopped polling. If so, waits until it has left the group.
    pub(super) async fn has_left(&mut self) -> bool {
        let has_stopped = self.records.is_closed();
        if has_stopped {
            self.ended.closed().await;
        }
        has_stopped
    }

    /// Stops the polling thread, and waits until it has left the group.
    pub(super) async fn leave(mut self) {
        // Closing the buffer stops the thread. Closing `errors` frees it if it waits to send one.
        drop(self.records);
        drop(self.errors);
        self.ended.closed().await;
    }
}

/// The polling thread.
struct Poller {
    client: Client,
    log_watch: LogWatch,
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

        // The last commit needs a mark that covers the last records.
        self.store_offsets();
        self.client.context().check_logs_before_leaving();

        // The order matters. Store the offsets first, because revoking forgets them. Revoke before
        // leaving, so that the consumer drops its records before another member receives them.
        self.store_offsets();
        self.client.context().partitions.revoke_all();
        // Close the buffer now, so that the consumer need not wait until the group is left.
        drop(self.records);

        // Dropping the client commits the last offsets and leaves the group. Unsubscribing first
        // would make a member with `cooperative-sticky` stay in the group until its session ends.
        let asking = self.log_watch.stop();
        drop(self.client);
        // If the process exits while librdkafka still uses OpenSSL, it can crash.
        let _ = asking.join();
    }

    /// Receives records until the member is dropped, must be replaced, or fails permanently.
    fn poll_until_closed(&mut self) -> Result<(), SourceError> {
        let mut stored_at = Instant::now();
        while !self.records.is_closed() {
            match self.poll() {
                Ok(Some((delivery, origin))) => self.track_and_buffer(delivery, origin),
                Ok(None) => {}
                Err(error) => self.handle_error(&error)?,
            }

            if stored_at.elapsed() >= STORE_INTERVAL {
                self.pass_transaction_markers();
                self.store_offsets();
                self.check_for_outages();
                stored_at = Instant::now();
                if self.client.context().needs_new_client() {
                    // The new log may lack these records.
                    self.finish_received_records();
                    break;
                }
            }
            self.apply_backpressure();
        }
        Ok(())
    }

    fn store_offsets(&self) {
        self.client.context().store_offsets(&self.client);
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
                partitions.advance(Partition::of(&position), next);
            }
        }
    }

    fn check_for_outages(&mut self) {
        let group = self.client.context();
        if let Some(statistics) = group.outages.take_statistics()
            && let Ok(assignment) = self.client.assignment()
        {
            let assigned: Vec<_> = assignment.elements().iter().map(Partition::of).collect();
            let has_room = !self.records.take_was_full();
            let (ends, halts) = (self.log_watch.latest(), group.describe_halts());
            group
                .outages
                .check(&statistics, &assigned, ends, has_room, halts);
            commit_offsets::repeat_uncertain_commits(&group.bookmarks, &statistics);
        }
    }

    /// Waits briefly for a record, and copies it out of librdkafka's memory.
    fn poll(&self) -> KafkaResult<Option<(RawDelivery, Origin)>> {
        let message = self.client.poll(POLL_TIMEOUT).transpose()?;
        Ok(message.as_ref().map(record::copy))
    }

    /// Passes a transient error to the consumer, and returns a permanent one.
    fn handle_error(&mut self, error: &KafkaError) -> Result<(), SourceError> {
        let reason = self.client.context().take_error_text();
        if error.rdkafka_error_code() == Some(Code::AutoOffsetReset) {
            self.client.context().suspend_beyond_ends();
        }
        match errors::consequence_of(error, &reason) {
            Consequence::Continue => {
                tracing::warn!(%error, reason, "the Kafka client reported an error, and continues");
                Ok(())
            }
            Consequence::Reconnect(text) => {
                // If the channel is full, the consumer has enough errors to read.
                let _ = self.errors.try_send(SourceError::from(text));
                Ok(())
            }
            Consequence::Stop(text) => Err(SourceError::permanent(text)),
            Consequence::StopAtBatch(text) => {
                self.finish_received_records();
                Err(SourceError::permanent(text))
            }
        }
    }

    /// Waits until the consumer has acknowledged all records that were polled. The group's offset
    /// then reaches a damaged batch, and an operator who skips the batch skips nothing else.
    fn finish_received_records(&mut self) {
        self.pass_transaction_markers();
        let partitions = &self.client.context().partitions;
        let start = Instant::now();
        while partitions.has_unacknowledged()
            && !self.records.is_closed()
            && start.elapsed() < FINISH_TIMEOUT
        {
            self.records.flush(Duration::ZERO);
            thread::sleep(POLL_TIMEOUT);
        }
    }

    /// Tracks a record, and waits briefly for room in the buffer.
    fn track_and_buffer(&mut self, delivery: RawDelivery, origin: Origin) {
        let partition = Partition {
            topic: delivery.topic.clone(),
            number: origin.partition,
        };
        let Some(segment) = self.track(&partition, &delivery, origin.offset) else {
            // Otherwise librdkafka could fetch the whole log. If this fails, a record follows.
            let mut list = TopicPartitionList::new();
            list.add_partition(&partition.topic, partition.number);
            let _ = self.client.pause(&list);
            return;
        };

        self.records.push(Record {
            delivery,
            origin,
            segment,
        });
        // Waiting only serves to avoid a pause.
        if !self.is_paused {
            self.records.flush(MAX_WAIT_FOR_ROOM);
        }
    }

    /// Returns the segment that now tracks this record, or `None` if its partition is not read.
    fn track(
        &self,
        partition: &Partition,
        delivery: &RawDelivery,
        offset: i64,
    ) -> Option<Arc<Mutex<Segment>>> {
        let group = self.client.context();
        let mut bookmarks = lock(&group.bookmarks);
        let bookmark = bookmarks.get_mut(partition)?;
        // This shows a reset to the beginning without the text of its warning. But a group that
        // starts at the end can have a later one as its position than librdkafka has found.
        if Some(offset) < bookmark.position && !group.settings.starts_at_end() {
            bookmark.suspend(offset);
        }
        if bookmark.state != State::Reading {
            return None;
        }

        let tracked = group.partitions.receive(partition, offset);
        match tracked.place {
            Place::Later => {}
            // The group's offset may be missing, and the partition's next owner could then skip
            // records that are still in progress here.
            Place::First => bookmark.needs_commit = true,
            // librdkafka goes back silently if the leader epochs show where a log was cut.
            Place::Truncated => {
                bookmark.suspend(offset);
                return None;
            }
        }
        let time_ms = delivery.timestamp.map(|time| time.timestamp_millis());
        bookmark.newest_ms = bookmark.newest_ms.max(time_ms);
        Some(tracked.segment)
    }

    /// Limits the memory while the consumer is slower than Kafka:
    ///
    /// 1. While the buffer is full, the member takes one record per [`MAX_WAIT_FOR_ROOM`] into the
    ///    overflow. librdkafka keeps the others, and stops fetching when its own queue is full.
    ///    Statistics and rebalances do not wait behind those records.
    /// 2. Once the overflow is full too, the partitions are paused until it is empty. That is the
    ///    last resort, because librdkafka then discards its queue, and later fetches it again.
    fn apply_backpressure(&mut self) {
        self.records.flush(Duration::ZERO);
        let must_pause = if self.is_paused {
            self.records.has_overflow()
        } else {
            self.records.is_overflow_full()
        };

        // Pause again each time, because a further partition may have delivered its first record.
        if must_pause || self.is_paused {
            self.is_paused = must_pause;
            if let Err(error) = self.pause_or_resume() {
                tracing::warn!(%error, "could not pause or resume the assigned Kafka partitions");
            }
        }
    }

    /// Applies `is_paused` to the partitions that have been read from.
    ///
    /// Both calls discard what librdkafka has fetched, including the error for a damaged batch.
    /// It fetches the right records again only if it was paused after a record had been polled.
    fn pause_or_resume(&self) -> KafkaResult<()> {
        let partitions = self.client.context().partitions.tracked();
        self.client.pause(&partitions)?;
        if !self.is_paused {
            self.client.resume(&partitions)?;
        }
        Ok(())
    }
}
