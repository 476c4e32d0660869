//! The consumer's in-memory queue. Messages with the same ordering key form a "lane". A lane is
//! first in, first out, and only one batch at a time may take from it, which keeps keys in order.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use crate::consumer::{
    Error, Message, MessageId,
    broker::{
        delivery::RawDelivery,
        retrying::{
            delivery_limit::DeliveryLimit,
            pause::{Attempt, FailedMessage, Identity},
            retry_limits::History,
        },
        source::{Receipt, Received},
        timeouts::LONGEST_WAIT,
    },
};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Lane {
    Key(Arc<[u8]>),
    /// A message without an ordering key gets its own lane, so it never waits for another message.
    Own(u64),
}

/// A message that is about to enter the queue.
pub(crate) struct Arrival<R> {
    pub(crate) received: Received<R>,
    pub(crate) id: Option<MessageId>,
    pub(crate) ordering_key: Option<Arc<[u8]>>,
    /// False if the message has no id, or if the function for its ordering key has panicked.
    pub(crate) has_place_in_order: bool,
    /// The row to insert into the inbox, or the error for which the message has none.
    pub(crate) message: Result<Message, Error>,
}

/// A message that was received but is not yet processed or dead-lettered.
pub(crate) struct Held<R> {
    pub(crate) delivery: RawDelivery,
    pub(crate) receipt: R,
    pub(crate) limit: DeliveryLimit,
    /// `None` if the message has no valid id.
    pub(crate) id: Option<MessageId>,
    /// False if the message has no id, or if the function for its ordering key has panicked.
    pub(crate) has_place_in_order: bool,
    /// The row to insert into the inbox, or the error for which the message has none.
    pub(crate) message: Result<Message, Error>,
    /// Set once the message must be dead-lettered. Its next attempt publishes the dead letter.
    pub(crate) dead_letter_reason: Option<Error>,
    /// The size of the largest batch that this message may join. It shrinks after a batch fails.
    pub(crate) max_batch: usize,
    pub(crate) history: History,
    /// When the message may be processed: its arrival time, or the end of its pause before a retry.
    due: Instant,
    lane: Lane,
    /// The place of the message in the order of arrival.
    pub(crate) number: u64,
}

impl<R> Held<R> {
    pub(crate) fn delay(&mut self, now: Instant, wait: Duration) {
        self.due = now + wait.min(LONGEST_WAIT);
    }

    /// Whether the message has not had to wait for a retry yet.
    pub(crate) fn is_untried(&self) -> bool {
        self.history.retries == 0
    }

    /// Describes the message for the pause, after this attempt at it has failed.
    pub(crate) fn as_failed(&self, attempt: Attempt) -> FailedMessage {
        FailedMessage {
            number: self.number,
            identity: self.identity(),
            attempt,
        }
    }

    /// The value by which a redelivery is recognised: the inbox row, or else the topic with the id
    /// or the position.
    fn identity(&self) -> Identity {
        if let Ok(row) = &self.message {
            return Identity::Known(row.clone());
        }
        let position = || MessageId::new(self.delivery.position.as_ref()?).ok();
        match self.id.clone().or_else(position) {
            Some(id) => Identity::Known(Message::new(id, &self.delivery.topic)),
            None => Identity::Unknown(self.number),
        }
    }

    pub(crate) fn is_revoked(&self) -> bool
    where
        R: Receipt,
    {
        self.receipt.is_revoked()
    }
}

/// Each lane is either ready, asleep, urgent, or blocked by a batch that is being processed.
pub(crate) struct Queue<R> {
    lanes: HashMap<Lane, VecDeque<Held<R>>>,
    /// The lanes whose first message is due, in the order in which they are served.
    ready: VecDeque<Lane>,
    /// The lanes whose first message waits for a retry, with the time of that retry.
    asleep: BTreeSet<(Instant, Lane)>,
    /// The lanes whose message must be saved from the broker's delivery limit, with the time at
    /// which it is due. Such a message needs no handler, so it must not wait for one.
    urgent: BTreeSet<(Instant, Lane)>,
    batch_size: usize,
    /// The number of messages in the lanes, without those that are being processed.
    waiting: usize,
    /// The arrival time of each message by its number, including those that are being processed.
    arrivals: BTreeMap<u64, Instant>,
    /// The size of all payloads, including those that are being processed.
    bytes: usize,
    last_arrival: Instant,
    /// The number of the message that arrived last.
    last_number: u64,
}

impl<R: Receipt> Queue<R> {
    pub(crate) fn new(batch_size: usize) -> Self {
        Self {
            lanes: HashMap::new(),
            ready: VecDeque::new(),
            asleep: BTreeSet::new(),
            urgent: BTreeSet::new(),
            batch_size,
            waiting: 0,
            arrivals: BTreeMap::new(),
            bytes: 0,
            last_arrival: Instant::now(),
            last_number: 0,
        }
    }

    /// The number of messages, including those that are being processed.
    pub(crate) fn len(&self) -> usize {
        self.arrivals.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.arrivals.is_empty()
    }

    /// Whether the message with this number is still queued or being processed.
    pub(crate) fn holds(&self, number: u64) -> bool {
        self.arrivals.contains_key(&number)
    }

    /// The size of all payloads, including those that are being processed.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn age_of_oldest(&self) -> Duration {
        match self.arrivals.first_key_value() {
            Some((_, arrived_at)) => arrived_at.elapsed(),
            None => Duration::ZERO,
        }
    }

    pub(crate) fn time_since_last_arrival(&self) -> Duration {
        self.last_arrival.elapsed()
    }

    /// Adds a message at the end of its lane.
    pub(crate) fn push(&mut self, arrival: Arrival<R>) {
        let now = Instant::now();
        self.last_number += 1;
        self.waiting += 1;
        self.bytes += arrival.received.delivery.payload.len();
        self.last_arrival = now;
        self.arrivals.insert(self.last_number, now);

        let lane = match arrival.ordering_key {
            Some(key) => Lane::Key(key),
            None => Lane::Own(self.last_number),
        };
        // A message without a row would fail any batch that it joined.
        let max_batch = match arrival.message {
            Ok(_) => self.batch_size,
            Err(_) => 1,
        };
        let held = Held {
            delivery: arrival.received.delivery,
            receipt: arrival.received.receipt,
            limit: arrival.received.limit,
            id: arrival.id,
            has_place_in_order: arrival.has_place_in_order,
            message: arrival.message,
            dead_letter_reason: None,
            max_batch,
            history: History::default(),
            due: now,
            lane: lane.clone(),
            number: self.last_number,
        };

        // A lane that exists is already ready, asleep or blocked, so only a new one is scheduled.
        if let Some(messages) = self.lanes.get_mut(&lane) {
            messages.push_back(held);
        } else if held.limit.is_reached {
            self.lanes.insert(lane.clone(), VecDeque::from([held]));
            self.urgent.insert((now, lane));
        } else {
            self.lanes.insert(lane.clone(), VecDeque::from([held]));
            self.ready.push_back(lane);
        }
    }

    /// Returns when the next batch can be ready, because a retry is due or `batch_wait` is over.
    /// The arguments are those of [`Queue::take`].
    pub(crate) fn next_deadline(
        &self,
        batch_wait: Duration,
        retries_from: Option<Instant>,
    ) -> Option<Instant> {
        let next_retry = self
            .asleep
            .first()
            .map(|(due, _)| retries_from.map_or(*due, |from| from.max(*due)));
        let next_batch = self.batch_deadline(batch_wait);
        [next_retry, next_batch].into_iter().flatten().min()
    }

    /// Removes the next batch, if one may start. `retries_from` is set during a pause. Later
    /// messages with the same keys are blocked until [`Queue::mark_settled`] or
    /// [`Queue::put_back`].
    pub(crate) fn take(
        &mut self,
        batch_wait: Duration,
        retries_from: Option<Instant>,
    ) -> Option<Vec<Held<R>>> {
        let now = Instant::now();
        let batch = match retries_from {
            None => self.take_batch(now, batch_wait)?,
            Some(from) => vec![self.take_in_pause(now, from)?],
        };
        self.waiting -= batch.len();
        Some(batch)
    }

    /// Removes the next urgent message that is due, as a batch of its own.
    pub(crate) fn take_urgent(&mut self) -> Option<Vec<Held<R>>> {
        self.urgent
            .first()
            .filter(|(due, _)| *due <= Instant::now())?;
        let (_, lane) = self.urgent.pop_first()?;
        let held = self.lanes.get_mut(&lane)?.pop_front()?;
        self.waiting -= 1;
        Some(vec![held])
    }

    /// Makes the waiting messages urgent that are near the delivery limit. Call it at shutdown,
    /// because returning them to the broker would bring them closer to that limit.
    pub(crate) fn hurry_those_near_limit(&mut self) {
        let now = Instant::now();
        for lane in self.unschedule_lanes() {
            let first = self.lanes.get(&lane).and_then(VecDeque::front);
            if first.is_some_and(|held| held.limit.back_of_queue.is_some()) {
                self.urgent.insert((now, lane));
            } else {
                self.schedule_lane(lane);
            }
        }
    }

    /// Describes the attempt that begins now at a batch from [`Queue::take`].
    pub(crate) fn begin_attempt(&self, batch: &[Held<R>], is_prefetch_full: bool) -> Attempt {
        let has_followers = |held: &Held<R>| {
            let followers = self.lanes.get(&held.lane);
            followers.is_some_and(|followers| !followers.is_empty())
        };
        Attempt {
            started_at: Instant::now(),
            is_first: batch.iter().all(Held::is_untried),
            blocks_others: is_prefetch_full || batch.first().is_some_and(has_followers),
        }
    }

    /// Marks a batch as done, which unblocks the next messages with the same ordering keys.
    pub(crate) fn mark_settled(&mut self, batch: &[Held<R>]) {
        for held in batch {
            self.remove_from_totals(held);
        }
        for lane in lanes_of(batch) {
            self.schedule_lane(lane);
        }
    }

    /// Returns a failed batch to the queue, ahead of later messages with the same ordering keys.
    pub(crate) fn put_back(&mut self, batch: Vec<Held<R>>) {
        let lanes = lanes_of(&batch);
        let has_revoked = batch.iter().any(Held::is_revoked);

        self.waiting += batch.len();
        // In reverse, so that pushing to the front restores the original order.
        for held in batch.into_iter().rev() {
            let messages = self.lanes.entry(held.lane.clone()).or_default();
            messages.push_front(held);
        }
        for lane in lanes {
            self.schedule_lane(lane);
        }

        // Do not wait for the next sweep: a revoked message would be taken again at once.
        if has_revoked {
            self.drop_revoked();
        }
    }

    /// Drops the queued messages that the broker has taken back after a disconnect or a rebalance.
    pub(crate) fn drop_revoked(&mut self) {
        let mut revoked = Vec::new();
        for messages in self.lanes.values_mut() {
            if messages.iter().any(Held::is_revoked) {
                let (gone, kept): (VecDeque<_>, _) = messages.drain(..).partition(Held::is_revoked);
                *messages = kept;
                revoked.extend(gone);
            }
        }
        if revoked.is_empty() {
            return;
        }

        self.waiting -= revoked.len();
        for held in &revoked {
            self.remove_from_totals(held);
        }
        // The first message of any lane may have changed.
        for lane in self.unschedule_lanes() {
            self.schedule_lane(lane);
        }
    }

    /// Takes a batch, if it is full or has waited long enough.
    fn take_batch(&mut self, now: Instant, batch_wait: Duration) -> Option<Vec<Held<R>>> {
        while let Some(lane) = self.wake_next_lane(now) {
            self.ready.push_back(lane);
        }
        (self.batch_deadline(batch_wait)? <= now).then(|| self.fill_batch(now))
    }

    /// Takes a message that has not been tried yet. If there is none, and the round has begun, it
    /// takes the retry that has been due for the longest time.
    fn take_in_pause(&mut self, now: Instant, retries_from: Instant) -> Option<Held<R>> {
        while let Some(lane) = self.ready.pop_front() {
            let messages = self.lanes.get_mut(&lane)?;
            let first = messages.front()?;
            if first.is_untried() {
                return messages.pop_front();
            }
            self.asleep.insert((first.due, lane));
        }

        if now < retries_from {
            return None;
        }
        let lane = self.wake_next_lane(now)?;
        self.lanes.get_mut(&lane)?.pop_front()
    }

    /// When the batch that begins with the first ready lane may start.
    fn batch_deadline(&self, batch_wait: Duration) -> Option<Instant> {
        let lane = self.ready.front()?;
        let first = self.lanes.get(lane)?.front()?;
        let is_full = self.waiting >= first.max_batch;
        // A message with a lowered `max_batch` has failed or has no inbox row. It does not wait for
        // a batch to fill.
        let has_lowered_limit = first.max_batch < self.batch_size;
        if is_full || has_lowered_limit {
            Some(first.due)
        } else {
            Some(first.due + batch_wait)
        }
    }

    /// Removes the first of the sleeping lanes, if it is due.
    fn wake_next_lane(&mut self, now: Instant) -> Option<Lane> {
        self.asleep.first().filter(|(due, _)| *due <= now)?;
        self.asleep.pop_first().map(|(_, lane)| lane)
    }

    /// Takes messages from the ready lanes in turn, until the next one does not fit in the batch.
    fn fill_batch(&mut self, now: Instant) -> Vec<Held<R>> {
        // The smallest `max_batch` among the messages taken so far.
        let mut limit = self.batch_size;
        let mut batch = Vec::with_capacity(limit.min(self.waiting));
        while let Some(lane) = self.ready.front()
            && let Some(messages) = self.lanes.get_mut(lane)
        {
            let length_before = batch.len();
            while let Some(held) = messages
                .pop_front_if(|held| held.due <= now && batch.len() < limit.min(held.max_batch))
            {
                limit = limit.min(held.max_batch);
                batch.push(held);
            }
            // The first message of a ready lane is due, so it was left only because it did not fit.
            if batch.len() == length_before {
                break;
            }
            // The lane is now blocked, until its batch is settled or put back.
            self.ready.pop_front();
        }
        batch
    }

    fn remove_from_totals(&mut self, held: &Held<R>) {
        self.arrivals.remove(&held.number);
        self.bytes -= held.delivery.payload.len();
    }

    /// Makes a lane urgent, ready or asleep, as its first message requires. Removes an empty lane.
    fn schedule_lane(&mut self, lane: Lane) {
        let Some(first) = self.lanes.get(&lane).and_then(VecDeque::front) else {
            self.lanes.remove(&lane);
            return;
        };
        if first.limit.is_reached {
            self.urgent.insert((first.due, lane));
        } else if first.due <= Instant::now() {
            self.ready.push_back(lane);
        } else {
            self.asleep.insert((first.due, lane));
        }
    }

    /// Returns every lane that is not blocked. The caller must schedule each of them again.
    fn unschedule_lanes(&mut self) -> Vec<Lane> {
        let mut lanes = Vec::from(mem::take(&mut self.ready));
        for timed in [&mut self.asleep, &mut self.urgent] {
            lanes.extend(mem::take(timed).into_iter().map(|(_, lane)| lane));
        }
        lanes
    }
}

/// The lanes of a batch, each once. The messages of one lane are next to each other.
fn lanes_of<R>(batch: &[Held<R>]) -> Vec<Lane> {
    let mut lanes: Vec<Lane> = batch.iter().map(|held| held.lane.clone()).collect();
    lanes.dedup();
    lanes
}
