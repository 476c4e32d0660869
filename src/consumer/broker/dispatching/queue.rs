//! The consumer's in-memory queue. Of the messages with the same ordering key, only the first is
//! scheduled. The others follow in its batch or once that is settled, which keeps keys in order.

use std::{
    collections::{BTreeMap, HashMap, VecDeque, hash_map::Entry},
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
            pause::{Attempt, FailedMessage, Identity},
            quorum_queue_limits::DeliveryLimit,
            retry_limits::History,
            returned::{Failures, Returned},
        },
        source::{Receipt, Received},
        timeouts::LONGEST_WAIT,
    },
};

type OrderingKey = Arc<[u8]>;

/// Messages by the time at which they are due, and then by their number.
type Timetable<R> = BTreeMap<(Instant, u64), Held<R>>;

/// A message that is about to enter the queue.
pub(crate) struct Arrival<R> {
    pub(crate) received: Received<R>,
    pub(crate) id: Option<MessageId>,
    pub(crate) ordering_key: Option<OrderingKey>,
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
    pub(crate) arrived_at: Instant,
    /// When the message may be processed: its arrival time, or the end of its pause before a retry.
    due: Instant,
    /// A message without an ordering key never waits for another message.
    ordering_key: Option<OrderingKey>,
    /// The place of the message in the order of arrival.
    pub(crate) number: u64,
}

impl<R> Held<R> {
    pub(crate) fn delay(&mut self, now: Instant, wait: Duration) {
        self.due = now + wait.min(LONGEST_WAIT);
    }

    /// Keeps the failures of a revoked message for its redelivery.
    fn leave_failures_in(&mut self, returned: &mut Returned) {
        if let Some(id) = &self.id {
            let failures = Failures {
                history: mem::take(&mut self.history),
                attempt: self.delivery.attempt,
                due: self.due,
            };
            returned.remember(id, &self.delivery, failures);
        }
    }

    /// Lets a redelivered message continue with its attempts, and with the wait for the next one.
    fn resume_from(&mut self, returned: &mut Returned) {
        if let Some(id) = &self.id
            && let Some(failures) = returned.take(id, &self.delivery)
        {
            self.history.add_earlier(&failures.history);
            self.delivery.attempt += failures.attempt - 1;
            // Near its delivery limit, a message must not sleep through further returns.
            if !self.limit.is_reached && self.limit.back_of_queue.is_none() {
                self.due = self.due.max(failures.due);
            }
        }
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

/// Each waiting message is either ready, asleep, urgent, or a follower.
pub(crate) struct Queue<R> {
    /// The messages that are due, in the order in which they are served.
    ready: VecDeque<Held<R>>,
    /// The messages that wait for a retry.
    asleep: Timetable<R>,
    /// The messages that must be saved from the broker's delivery limit. Such a message needs no
    /// handler, so it must not wait for one.
    urgent: Timetable<R>,
    /// The messages that wait for an earlier one. A key has an entry, which may be empty, for as
    /// long as one of its messages is scheduled or being processed.
    followers: HashMap<OrderingKey, VecDeque<Held<R>>>,
    returned: Returned,
    batch_size: usize,
    /// The number of messages, without those that are being processed.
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
            ready: VecDeque::new(),
            asleep: Timetable::new(),
            urgent: Timetable::new(),
            followers: HashMap::new(),
            returned: Returned::default(),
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

    /// Whether a message waits for its turn, and not for a retry.
    pub(crate) fn has_backlog(&self) -> bool {
        self.waiting > self.asleep.len()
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

    /// Adds a message behind those with the same ordering key.
    pub(crate) fn push(&mut self, arrival: Arrival<R>) {
        let now = Instant::now();
        self.last_number += 1;
        self.waiting += 1;
        self.bytes += arrival.received.delivery.payload.len();
        self.last_arrival = now;
        self.arrivals.insert(self.last_number, now);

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
            arrived_at: now,
            due: now,
            ordering_key: arrival.ordering_key,
            number: self.last_number,
        };

        if let Some(key) = &held.ordering_key {
            match self.followers.entry(Arc::clone(key)) {
                Entry::Occupied(followers) => return followers.into_mut().push_back(held),
                Entry::Vacant(entry) => entry.insert(VecDeque::new()),
            };
        }
        self.schedule(held, now);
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
            .first_key_value()
            .map(|((due, _), _)| retries_from.map_or(*due, |from| from.max(*due)));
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
        let held = pop_due(&mut self.urgent, Instant::now())?;
        self.waiting -= 1;
        Some(vec![held])
    }

    /// Makes the waiting messages urgent that are near the delivery limit. Call it at shutdown,
    /// because returning them to the broker would bring them closer to that limit.
    pub(crate) fn hurry_those_near_limit(&mut self) {
        let now = Instant::now();
        for held in self.unschedule_all() {
            if held.limit.back_of_queue.is_some() {
                self.urgent.insert((now, held.number), held);
            } else {
                self.schedule(held, now);
            }
        }
    }

    /// Describes the attempt that begins now at a batch from [`Queue::take`].
    pub(crate) fn begin_attempt(&self, batch: &[Held<R>], is_prefetch_full: bool) -> Attempt {
        let has_followers = |held: &Held<R>| {
            let key = held.ordering_key.as_ref();
            let followers = key.and_then(|key| self.followers.get(key));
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
        // The messages of one key are next to each other.
        let now = Instant::now();
        for same_key in batch.chunk_by(|a, b| a.ordering_key == b.ordering_key) {
            self.schedule_follower(&same_key[0], now);
        }
    }

    /// Returns a failed batch to the queue, ahead of later messages with the same ordering keys.
    pub(crate) fn put_back(&mut self, batch: Vec<Held<R>>) {
        let now = Instant::now();
        let has_revoked = batch.iter().any(Held::is_revoked);
        self.waiting += batch.len();

        let mut batch = batch.into_iter().peekable();
        while let Some(first) = batch.next() {
            if let Some(followers) = self.followers_of(&first) {
                let later = followers.len();
                while let Some(next) = batch.next_if(|next| next.ordering_key == first.ordering_key)
                {
                    followers.push_back(next);
                }
                followers.rotate_left(later);
            }
            self.schedule(first, now);
        }

        // Do not wait for the next sweep: a revoked message would be taken again at once.
        if has_revoked {
            self.drop_revoked();
        }
    }

    /// Drops the queued messages that the broker has taken back after a disconnect or a rebalance.
    pub(crate) fn drop_revoked(&mut self) {
        let mut revoked = Vec::new();
        for messages in self.followers.values_mut() {
            if messages.iter().any(Held::is_revoked) {
                let (gone, kept): (VecDeque<_>, _) = messages.drain(..).partition(Held::is_revoked);
                *messages = kept;
                revoked.extend(gone);
            }
        }

        let timed = self.asleep.values().chain(self.urgent.values());
        if self.ready.iter().chain(timed).any(Held::is_revoked) {
            let now = Instant::now();
            for mut held in self.unschedule_all() {
                if held.is_revoked() {
                    held.leave_failures_in(&mut self.returned);
                    self.schedule_follower(&held, now);
                    revoked.push(held);
                } else {
                    self.schedule(held, now);
                }
            }
        }

        self.waiting -= revoked.len();
        for held in &revoked {
            self.remove_from_totals(held);
        }
    }

    /// Takes a batch, if it is full or has waited long enough.
    fn take_batch(&mut self, now: Instant, batch_wait: Duration) -> Option<Vec<Held<R>>> {
        while let Some(held) = pop_due(&mut self.asleep, now) {
            self.ready.push_back(held);
        }
        (self.batch_deadline(batch_wait)? <= now).then(|| self.fill_batch(now))
    }

    /// Takes a message that has not been tried yet. If there is none, and the round has begun, it
    /// takes the retry that has been due for the longest time.
    fn take_in_pause(&mut self, now: Instant, retries_from: Instant) -> Option<Held<R>> {
        while let Some(held) = self.ready.pop_front() {
            if held.is_untried() {
                return Some(held);
            }
            self.asleep.insert((held.due, held.number), held);
        }

        if now < retries_from {
            return None;
        }
        pop_due(&mut self.asleep, now)
    }

    /// When the batch that begins with the first ready message may start.
    fn batch_deadline(&self, batch_wait: Duration) -> Option<Instant> {
        let first = self.ready.front()?;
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

    /// Takes the ready messages in turn, each with its followers, until the next one does not fit.
    fn fill_batch(&mut self, now: Instant) -> Vec<Held<R>> {
        // The smallest `max_batch` among the messages taken so far.
        let mut limit = self.batch_size;
        let mut batch = Vec::with_capacity(limit.min(self.waiting));
        let mut take_if_it_fits = |messages: &mut VecDeque<Held<R>>, taken: usize| {
            let fits = |held: &mut Held<R>| held.due <= now && taken < limit.min(held.max_batch);
            let held = messages.pop_front_if(fits)?;
            limit = limit.min(held.max_batch);
            Some(held)
        };

        while let Some(first) = take_if_it_fits(&mut self.ready, batch.len()) {
            let followers = self.followers_of(&first);
            batch.push(first);
            if let Some(followers) = followers {
                while let Some(next) = take_if_it_fits(followers, batch.len()) {
                    batch.push(next);
                }
            }
        }
        batch
    }

    fn followers_of(&mut self, held: &Held<R>) -> Option<&mut VecDeque<Held<R>>> {
        self.followers.get_mut(held.ordering_key.as_ref()?)
    }

    fn remove_from_totals(&mut self, held: &Held<R>) {
        self.arrivals.remove(&held.number);
        self.bytes -= held.delivery.payload.len();
    }

    /// Makes a message urgent, ready or asleep. No earlier message may have its ordering key.
    fn schedule(&mut self, mut held: Held<R>, now: Instant) {
        // A redelivery can arrive before its revoked original has left, so `push` is too early.
        held.resume_from(&mut self.returned);
        if held.limit.is_reached {
            self.urgent.insert((held.due, held.number), held);
        } else if held.due <= now {
            self.ready.push_back(held);
        } else {
            self.asleep.insert((held.due, held.number), held);
        }
    }

    /// Schedules the successor of a message that has left, or else forgets its ordering key.
    fn schedule_follower(&mut self, gone: &Held<R>, now: Instant) {
        if let Some(next) = self.followers_of(gone).and_then(VecDeque::pop_front) {
            self.schedule(next, now);
        } else if let Some(key) = &gone.ordering_key {
            self.followers.remove(key);
        }
    }

    /// Removes every scheduled message. The caller must schedule it again, or its follower.
    fn unschedule_all(&mut self) -> Vec<Held<R>> {
        let mut messages = Vec::from(mem::take(&mut self.ready));
        for timetable in [&mut self.asleep, &mut self.urgent] {
            messages.extend(mem::take(timetable).into_values());
        }
        messages
    }
}

/// Removes the first message of a timetable, if it is due.
fn pop_due<R>(timetable: &mut Timetable<R>, now: Instant) -> Option<Held<R>> {
    let first = timetable.first_entry()?;
    let (due, _) = *first.key();
    (due <= now).then(|| first.remove())
}
