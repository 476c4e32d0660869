//! Polls one client of a group member: passes its records on, stores its offsets, and makes the
//! seeks and the pauses that its partitions need.

use std::{
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::Consumer,
    error::{KafkaError, KafkaResult},
};
use tokio::sync::mpsc;

use super::{
    bookmarks::Bookmark,
    buffer::{self, Record},
    commit_offsets,
    cursor::Entry,
    errors::{self, Consequence, Ending},
    group::Client,
    log_watch::LogWatch,
    native,
    partition::Partition,
    record::{self, Origin},
    survey::REQUEST_TIMEOUT,
};
use crate::consumer::{
    broker::{delivery::RawDelivery, source::SourceError},
    lock,
};

/// How long a record may wait for room before the member polls again. A member that stops polling
/// is evicted from its group, and learns of no rebalance and no outage.
const MAX_WAIT_FOR_ROOM: Duration = Duration::from_secs(1);

const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// How long the received records may take at a damaged batch or before a new client. The next
/// start continues with the rest.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the offsets to commit are passed to librdkafka, and the other chores are done.
const CHORE_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Poller<'a> {
    pub(super) client: &'a Client,
    pub(super) log_watch: &'a mut LogWatch,
    pub(super) records: &'a mut buffer::Writer,
    pub(super) errors: &'a mpsc::Sender<SourceError>,
    pub(super) is_paused: bool,
}

impl Poller<'_> {
    /// Receives records until the buffer is closed, or until the client fails permanently or must
    /// be replaced. In the last case, returns the reason.
    pub(super) fn run(&mut self) -> Result<Option<&'static str>, SourceError> {
        let mut chores_done_at = Instant::now();
        while !self.records.is_closed() {
            match self.poll() {
                Ok(Some((delivery, origin, epoch))) => {
                    self.track_and_buffer(delivery, origin, epoch)
                }
                Ok(None) => {}
                Err(error) => self.handle_error(&error)?,
            }

            if chores_done_at.elapsed() >= CHORE_INTERVAL {
                self.do_chores();
                chores_done_at = Instant::now();
                match self.client.context().take_ending() {
                    Some(Ending::NewClient(reason)) => {
                        // The log may no longer have these records.
                        self.finish_received_records();
                        return Ok(Some(reason));
                    }
                    Some(Ending::NoValidOffset(cause)) => {
                        return Err(SourceError::permanent(format!(
                            "{cause}, and auto.offset.reset is error (AutoOffsetReset); reset the \
                             group's offset with kafka-consumer-groups.sh"
                        )));
                    }
                    None => {}
                }
            }
            self.apply_backpressure();
        }
        Ok(None)
    }

    fn do_chores(&mut self) {
        self.pass_transaction_markers();
        self.watch_logs();
        self.seek();
        self.check_for_outages();
        self.client.context().store_offsets(self.client);
    }

    /// Lets the offsets move past transaction markers and aborted records, which librdkafka reads
    /// but never delivers. Otherwise the group would always lag behind a transactional producer.
    ///
    /// Every record that was polled must have been tracked by now, or its offset would be passed.
    fn pass_transaction_markers(&self) {
        let Ok(positions) = self.client.position() else {
            return;
        };
        let mut bookmarks = lock(&self.client.context().bookmarks);
        for (position, epoch) in positions.elements().iter().zip(native::epochs(&positions)) {
            if let Offset::Offset(next) = position.offset()
                && let Some(bookmark) = bookmarks.get_mut(&Partition::of(position))
                && bookmark.cursor.next.is_some_and(|ours| ours.offset != next)
            {
                let offset = next - 1;
                bookmark.follow(Entry { offset, epoch });
            }
        }
    }

    fn watch_logs(&mut self) {
        let group = self.client.context();
        if let Some(survey) = self.log_watch.receive() {
            group.compare(survey);
        }
        let bookmarks = lock(&group.bookmarks);
        let is_urgent = bookmarks.values().any(Bookmark::is_suspended);
        self.log_watch
            .ask(is_urgent, || bookmarks.keys().cloned().collect());
    }

    /// Makes the seeks that are due. One that fails stays due, as it does until librdkafka has
    /// begun to fetch the partition.
    fn seek(&self) {
        let mut bookmarks = lock(&self.client.context().bookmarks);
        let mut list = TopicPartitionList::new();
        for (Partition { topic, number }, bookmark) in bookmarks.iter() {
            if let Some(Entry { offset, epoch }) = bookmark.cursor.seek_target()
                && bookmark.is_read()
                && let Ok(()) = list.add_partition_offset(topic, *number, Offset::Offset(offset))
                && let Some(epoch) = epoch
            {
                native::set_last_epoch(&mut list, epoch);
            }
        }
        // A partition that was suspended may be paused.
        if list.count() > 0
            && let Ok(()) = self.client.resume(&list)
            && let Ok(results) = self.client.seek_partitions(list, REQUEST_TIMEOUT)
        {
            for result in results.elements() {
                if let Some(bookmark) = bookmarks.get_mut(&Partition::of(&result)) {
                    bookmark.cursor.needs_seek = result.error().is_err();
                }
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
            let (survey, halts) = (&self.log_watch.latest, group.describe_halts());
            group
                .outages
                .check(&statistics, &assigned, survey, has_room, halts);
            if group.outages.is_cut_off() {
                group.end(Ending::NewClient(
                    "it does not connect to brokers that answer",
                ));
            }
            commit_offsets::repeat_uncertain_commits(&mut lock(&group.bookmarks), &statistics);
        }
    }

    /// Waits briefly for a record, and copies it and its epoch out of librdkafka's memory.
    fn poll(&self) -> KafkaResult<Option<(RawDelivery, Origin, Option<i32>)>> {
        let Some(message) = self.client.poll(POLL_TIMEOUT).transpose()? else {
            return Ok(None);
        };
        let (delivery, origin) = record::copy(&message);
        Ok(Some((delivery, origin, native::epoch_of(&message))))
    }

    /// Passes a transient error to the consumer, and returns a permanent one.
    fn handle_error(&mut self, error: &KafkaError) -> Result<(), SourceError> {
        let reason = self.client.context().take_error_text();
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
        let bookmarks = lock(&self.client.context().bookmarks);
        let is_busy = |bookmark: &Bookmark| bookmark.unacknowledged.first().is_some();
        let start = Instant::now();
        while bookmarks.values().any(is_busy)
            && !self.records.is_closed()
            && start.elapsed() < FINISH_TIMEOUT
        {
            self.records.flush(Duration::ZERO);
            thread::sleep(POLL_TIMEOUT);
        }
    }

    /// Tracks a record, and waits briefly for room in the buffer.
    fn track_and_buffer(&mut self, delivery: RawDelivery, origin: Origin, epoch: Option<i32>) {
        let partition = Partition {
            topic: delivery.topic.clone(),
            number: origin.partition,
        };
        let offset = origin.offset;
        let (ticket, is_read) = match lock(&self.client.context().bookmarks).get_mut(&partition) {
            Some(bookmark) => {
                let ticket = bookmark.receive(Entry { offset, epoch }, delivery.timestamp);
                (ticket, bookmark.is_read())
            }
            None => (None, false),
        };

        if let Some(ticket) = ticket {
            self.records.push(Record {
                delivery,
                origin,
                ticket,
            });
            // Waiting only serves to avoid a pause.
            if !self.is_paused {
                self.records.flush(MAX_WAIT_FOR_ROOM);
            }
        } else if is_read {
            // Seek at once, or the error for a damaged batch could overtake the dropped records.
            self.seek();
        } else {
            // Otherwise librdkafka could fetch the whole log. If this fails, a record follows.
            let mut list = TopicPartitionList::new();
            list.add_partition(&partition.topic, partition.number);
            let _ = self.client.pause(&list);
        }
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
        let mut partitions = TopicPartitionList::new();
        for (partition, bookmark) in lock(&self.client.context().bookmarks).iter() {
            if bookmark.unacknowledged.has_received_any() {
                partitions.add_partition(&partition.topic, partition.number);
            }
        }
        self.client.pause(&partitions)?;
        if self.is_paused {
            tracing::trace!(?partitions, "paused until the consumer has caught up");
        } else {
            self.client.resume(&partitions)?;
        }
        Ok(())
    }
}
