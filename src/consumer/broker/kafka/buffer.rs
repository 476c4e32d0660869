//! The buffer between the thread that polls Kafka and the consumer. It is bounded by its bytes.

use std::{
    collections::VecDeque,
    mem,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::{
    record::{Origin, size_in_bytes},
    unacknowledged::Ticket,
};
use crate::consumer::broker::delivery::RawDelivery;

/// The size of the buffer. librdkafka has a queue of its own: see `settings.rs`.
const CAPACITY_BYTES: usize = 4 * 1024 * 1024;

/// A record counts as at least this large, so that the buffer holds at most a thousand.
const MIN_RECORD_BYTES: usize = CAPACITY_BYTES / 1_000;

/// The size of the records that may wait for room in the buffer.
const OVERFLOW_BYTES: usize = 16 * 1024 * 1024;

/// How often a full buffer is checked for room.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A record, and the ticket with which it is acknowledged.
pub(super) struct Record {
    pub(super) delivery: RawDelivery,
    pub(super) origin: Origin,
    pub(super) ticket: Ticket,
}

/// A record in the buffer. Dropping it frees its room.
struct Buffered {
    record: Record,
    _room: OwnedSemaphorePermit,
}

/// The polling thread's end of the buffer.
pub(super) struct Writer {
    sender: mpsc::UnboundedSender<Buffered>,
    room: Arc<Semaphore>,
    /// Records that do not fit yet, with their sizes. The member must poll even without room.
    overflow: VecDeque<(Record, usize)>,
    overflow_bytes: usize,
    was_full: bool,
}

/// The consumer's end of the buffer.
pub(super) struct Reader(mpsc::UnboundedReceiver<Buffered>);

/// Creates an empty buffer, and returns its two ends.
pub(super) fn channel() -> (Writer, Reader) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let writer = Writer {
        sender,
        room: Arc::new(Semaphore::new(CAPACITY_BYTES)),
        overflow: VecDeque::new(),
        overflow_bytes: 0,
        was_full: false,
    };
    (writer, Reader(receiver))
}

impl Writer {
    /// Adds a record, which [`Writer::flush`] passes on.
    pub(super) fn push(&mut self, record: Record) {
        let bytes = size_in_bytes(&record.delivery);
        self.overflow.push_back((record, bytes));
        self.overflow_bytes += bytes;
    }

    /// Passes the records on to the reader, and waits at most `max_wait` for room.
    pub(super) fn flush(&mut self, max_wait: Duration) {
        let mut waited = Duration::ZERO;
        self.send_what_fits();
        while self.has_overflow() && waited < max_wait && !self.is_closed() {
            let start = Instant::now();
            thread::sleep(RETRY_INTERVAL);
            waited += start.elapsed();
            self.send_what_fits();
        }
    }

    /// Whether some records have not been passed on to the reader yet.
    pub(super) fn has_overflow(&self) -> bool {
        !self.overflow.is_empty()
    }

    pub(super) fn is_overflow_full(&self) -> bool {
        self.overflow_bytes >= OVERFLOW_BYTES
    }

    /// Whether a record has had to wait for room since the last call.
    pub(super) fn take_was_full(&mut self) -> bool {
        mem::take(&mut self.was_full)
    }

    /// Whether the reader has been dropped.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends records in order, and stops at the first for which there is no room.
    fn send_what_fits(&mut self) {
        while let Some((record, bytes)) = self.overflow.pop_front() {
            // A record larger than the buffer counts as a full buffer, or it would never fit.
            let needed = bytes.clamp(MIN_RECORD_BYTES, CAPACITY_BYTES) as u32;
            let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(needed) else {
                self.overflow.push_front((record, bytes));
                self.was_full = true;
                return;
            };
            self.overflow_bytes -= bytes;
            // If the reader is gone, the record is not acknowledged, and Kafka delivers it again.
            let _ = self.sender.send(Buffered {
                record,
                _room: room,
            });
        }
    }
}

impl Reader {
    /// Waits for the next record. Returns `None` once the polling thread has ended.
    pub(super) async fn next(&mut self) -> Option<Record> {
        let buffered = self.0.recv().await?;
        Some(buffered.record)
    }
}
