//! The consumer's in-memory queue. Messages with the same ordering key form a "lane". A lane is
//! first in, first out, and only one batch at a time may take from it, which keeps keys in order.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    mem::take,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::{Delivery, Receipt, retry::History};
use crate::consumer::{Error, Message};

/// Pauses are capped at one year, so that adding one to the current time cannot overflow.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(365 * 24 * 3_600);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Lane {
    Key(Arc<[u8]>),
    /// A message without an ordering key gets its own lane, so it never waits for another message.
    Own(u64),
}

/// A message that was received but is not yet processed or dead-lettered.
pub(super) struct Held<R> {
    pub(super) delivery: Delivery,
    pub(super) receipt: R,
    /// The row to insert into the inbox, or the error for which the message must be dead-lettered.
    pub(super) message: Result<Message, Error>,
    /// The size of the largest batch that this message may join. It shrinks after a batch fails.
    pub(super) max_batch: usize,
    pub(super) history: History,
    /// When the message may be processed: its arrival time, or the end of its pause before a retry.
    due: Instant,
    lane: Lane,
    number: u64,
}

impl<R> Held<R> {
    pub(super) fn is_ordered(&self) -> bool {
        matches!(self.lane, Lane::Key(_))
    }

    pub(super) fn delay(&mut self, pause: Duration) {
        self.due = Instant::now() + pause.min(LONGEST_WAIT);
    }
}

pub(super) struct Queue<R> {
    lanes: HashMap<Lane, VecDeque<Held<R>>>,
    ready: VecDeque<Lane>,
    asleep: BTreeSet<(Instant, Lane)>,
    batch_size: usize,
    /// The number of messages in the lanes, without those that are being processed.
    waiting: usize,
    /// The arrival time of each message by its number, including those that are being processed.
    arrivals: BTreeMap<u64, Instant>,
    pub(super) bytes: usize,
    pub(super) last_arrival: Instant,
    received: u64,
}

impl<R: Receipt> Queue<R> {
    pub(super) fn new(batch_size: usize) -> Self {
        Self {
            lanes: HashMap::new(),
            ready: VecDeque::new(),
            asleep: BTreeSet::new(),
            batch_size,
            waiting: 0,
            arrivals: BTreeMap::new(),
            bytes: 0,
            last_arrival: Instant::now(),
            received: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.arrivals.len()
    }

    pub(super) fn age_of_oldest(&self) -> Duration {
        self.arrivals
            .values()
            .next()
            .map_or(Duration::ZERO, Instant::elapsed)
    }

    pub(super) fn push(
        &mut self,
        key: Option<Vec<u8>>,
        delivery: Delivery,
        receipt: R,
        message: Result<Message, Error>,
    ) {
        self.received += 1;
        self.waiting += 1;
        self.bytes += delivery.payload.len();
        self.last_arrival = Instant::now();
        self.arrivals.insert(self.received, self.last_arrival);
        let lane = key.map_or(Lane::Own(self.received), |key| Lane::Key(key.into()));
        let messages = self.lanes.entry(lane.clone()).or_insert_with(|| {
            self.ready.push_back(lane.clone());
            VecDeque::with_capacity(1)
        });
        messages.push_back(Held {
            max_batch: if message.is_ok() { self.batch_size } else { 1 },
            delivery,
            receipt,
            message,
            history: History::default(),
            due: self.last_arrival,
            lane,
            number: self.received,
        });
    }

    /// Returns when the next batch can be ready, because a retry is due or `batch_wait` is over.
    pub(super) fn next_deadline(&self, batch_wait: Duration) -> Option<Instant> {
        let waking = self.asleep.first().map(|(due, _)| *due);
        waking
            .into_iter()
            .chain(self.batch_deadline(batch_wait))
            .min()
    }

    fn batch_deadline(&self, batch_wait: Duration) -> Option<Instant> {
        let first = self.lanes.get(self.ready.front()?)?.front()?;
        let is_complete = self.waiting >= first.max_batch || first.max_batch < self.batch_size;
        match is_complete {
            true => Some(first.due),
            false => Some(first.due + batch_wait),
        }
    }

    /// Returns the next batch, if it is full or has waited long enough. Later messages with the
    /// same keys are blocked until [`Queue::release`] or [`Queue::put_back`].
    pub(super) fn take(&mut self, batch_wait: Duration) -> Option<Vec<Held<R>>> {
        let now = Instant::now();
        while self.asleep.first().is_some_and(|(due, _)| *due <= now) {
            self.ready
                .extend(self.asleep.pop_first().map(|(_, lane)| lane));
        }
        self.batch_deadline(batch_wait).filter(|due| *due <= now)?;
        let (mut batch, mut limit) = (Vec::new(), self.batch_size);
        while let Some(messages) = self.ready.front().and_then(|lane| self.lanes.get_mut(lane)) {
            let before = batch.len();
            while let Some(held) = messages
                .pop_front_if(|held| held.due <= now && batch.len() < limit.min(held.max_batch))
            {
                limit = limit.min(held.max_batch);
                batch.push(held);
            }
            if batch.len() == before {
                break;
            }
            self.ready.pop_front();
        }
        self.waiting -= batch.len();
        Some(batch)
    }

    /// Marks a batch as done, which unblocks the next messages with the same ordering keys.
    pub(super) fn release(&mut self, batch: &[Held<R>]) {
        batch.iter().for_each(|held| self.forget(held));
        lanes_of(batch)
            .into_iter()
            .for_each(|lane| self.schedule(lane));
    }

    /// Returns a failed batch to the queue, ahead of later messages with the same ordering keys.
    pub(super) fn put_back(&mut self, batch: Vec<Held<R>>) {
        self.waiting += batch.len();
        let lanes = lanes_of(&batch);
        let has_revoked = batch.iter().any(|held| held.receipt.is_revoked());
        for held in batch.into_iter().rev() {
            self.lanes
                .entry(held.lane.clone())
                .or_default()
                .push_front(held);
        }
        lanes.into_iter().for_each(|lane| self.schedule(lane));
        if has_revoked {
            self.drop_revoked();
        }
    }

    /// Drops the queued messages that the broker has taken back after a disconnect or a rebalance.
    pub(super) fn drop_revoked(&mut self) {
        let mut revoked = Vec::new();
        for messages in self.lanes.values_mut() {
            if messages.iter().any(|held| held.receipt.is_revoked()) {
                let gone: VecDeque<_>;
                (gone, *messages) = messages
                    .drain(..)
                    .partition(|held| held.receipt.is_revoked());
                revoked.extend(gone);
            }
        }
        if !revoked.is_empty() {
            self.waiting -= revoked.len();
            revoked.iter().for_each(|held| self.forget(held));
            let asleep = take(&mut self.asleep).into_iter().map(|(_, lane)| lane);
            let lanes = take(&mut self.ready).into_iter().chain(asleep);
            lanes.for_each(|lane| self.schedule(lane));
        }
    }

    fn forget(&mut self, held: &Held<R>) {
        self.arrivals.remove(&held.number);
        self.bytes -= held.delivery.payload.len();
    }

    fn schedule(&mut self, lane: Lane) {
        match self.lanes.get(&lane).and_then(VecDeque::front) {
            Some(held) if held.due <= Instant::now() => self.ready.push_back(lane),
            Some(held) => drop(self.asleep.insert((held.due, lane))),
            None => drop(self.lanes.remove(&lane)),
        }
    }
}

fn lanes_of<R>(batch: &[Held<R>]) -> Vec<Lane> {
    let runs = batch.chunk_by(|a, b| a.lane == b.lane);
    runs.map(|run| run[0].lane.clone()).collect()
}
