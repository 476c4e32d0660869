//! The main loop for every broker: receive, queue, process, acknowledge. A message is acknowledged
//! only after its transaction has committed or its dead letter is confirmed, and it counts towards
//! the prefetch until that acknowledgement has ended.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use futures_util::{
    FutureExt, Stream, StreamExt, TryStreamExt,
    future::{OptionFuture, join_all},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, interval, sleep_until};

use super::{
    queue::{Held, Queue},
    spare_leases::SpareLeases,
    worker::{Ending, Worker},
};
use crate::consumer::{
    BoxError, Error, HandlerTransaction,
    broker::{
        delivery::Delivery,
        health::{GRACE, Health, Problem, Waiting},
        receiving::admission,
        retrying::pause::Attempt,
        settings::Settings,
        source::{Receipt, Received},
        timeouts,
    },
    lock,
};

/// How often the health is updated, and messages that the broker has taken back are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// How many attempts may run beyond the concurrency, for messages that the broker is about to drop.
/// They need no database, and handlers that hang must not hold them up.
const URGENT_SLOTS: usize = 10;

/// `join_all` polls up to this many futures in place. With more, it allocates a task for each.
const ACKS_PER_JOIN: usize = 30;

/// A number of messages, with the size of their payloads.
#[derive(Clone, Copy, Default)]
struct Load {
    messages: usize,
    bytes: usize,
}

/// Owns the messages that a run has received, and hands them to the worker in batches.
pub(crate) struct Dispatcher<'a, R> {
    worker: &'a Worker<'a>,
    settings: &'a Settings,
    health: &'a Health,
    queue: Queue<R>,
    /// The messages that have left the queue, and whose acknowledgement has not ended yet.
    acknowledging: Load,
    /// The most messages to hold: the prefetch, or the broker's own limit if that is lower.
    window: usize,
    /// The most bytes to hold. Under a queue's limit, only the source's window bounds them.
    window_bytes: usize,
    /// The number of attempts in progress.
    running: usize,
    spare_leases: SpareLeases,
    has_source_ended: bool,
    /// Whether the loop has seen the shutdown. It then receives nothing more.
    is_stopping: bool,
}

impl<'a, R: Receipt> Dispatcher<'a, R> {
    pub(crate) fn new(worker: &'a Worker<'a>) -> Self {
        let settings = worker.settings;
        Self {
            worker,
            settings,
            health: worker.health,
            queue: Queue::new(settings.batch_size),
            acknowledging: Load::default(),
            window: settings.demand.prefetch,
            window_bytes: settings.demand.prefetch_bytes,
            running: 0,
            spare_leases: SpareLeases::default(),
            has_source_ended: false,
            is_stopping: false,
        }
    }

    /// Processes the deliveries until they end, or until the consumer shuts down.
    ///
    /// Each turn of the loop starts as many batches as it may, finishes the acks that are ready,
    /// and then waits for one event. Attempts are futures of this task, so they advance only during
    /// that wait.
    pub(crate) async fn run<F>(
        mut self,
        deliveries: impl Stream<Item = Result<Received<R>, Error>>,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), BoxError>>,
    {
        let worker = self.worker;
        let mut deliveries = pin!(deliveries);
        let mut shutdown = pin!(worker.stopping.cancelled());
        let mut sweep = interval(SWEEP_INTERVAL);
        let mut attempts = FuturesUnordered::new();
        let mut acks = FuturesUnordered::new();

        loop {
            while let Some((mut batch, attempt)) = self.start_batch() {
                let lease = self.spare_leases.take();
                let handler = handler.clone();
                attempts.push(async move {
                    let ending = worker.attempt(&mut batch, attempt, lease, handler).await;
                    (batch, ending)
                });
            }
            let has_backlog = self.queue.has_backlog();
            worker.has_backlog.store(has_backlog, Ordering::Relaxed);
            let lease_expires_at = self.spare_leases.keep_waiting(&self.settings.pool);
            // If each turn finished only one ack, they would pile up and fill the prefetch.
            while let Some(load) = acks.next().now_or_never().flatten() {
                self.finish_ack(load);
            }
            if self.is_done() && acks.is_empty() {
                return Ok(());
            }

            let wants_delivery = self.can_receive() && !self.is_stopping;
            let deadlines = [self.next_batch_at(), lease_expires_at];
            let deadline = deadlines.into_iter().flatten().min();
            tokio::select! {
                Some((batch, ending)) = attempts.next() => {
                    if let Some(settled) = self.finish_batch(batch, ending)? {
                        let load = self.begin_ack(&settled);
                        acks.push(acknowledge(settled).map(move |()| load));
                    }
                }
                next = deliveries.try_next(), if wants_delivery => {
                    self.enqueue(next?);
                    self.enqueue_available(&mut deliveries)?;
                }
                Some(load) = acks.next() => self.finish_ack(load),
                // The next turn starts the batch, or releases the connection.
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {}
                _ = sweep.tick() => self.sweep(),
                () = &mut shutdown, if !self.is_stopping => {
                    self.is_stopping = true;
                    self.queue.hurry_those_near_limit();
                }
            }
        }
    }

    /// Queues up to a batch of deliveries that need no wait, which saves each a turn of the loop.
    fn enqueue_available(
        &mut self,
        deliveries: &mut (impl Stream<Item = Result<Received<R>, Error>> + Unpin),
    ) -> Result<(), Error> {
        for _ in 1..self.settings.batch_size {
            if self.can_receive()
                && let Some(next) = deliveries.try_next().now_or_never()
            {
                self.enqueue(next?);
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Queues a delivery, and updates the window from its receipt. `None` is the end of the source.
    fn enqueue(&mut self, next: Option<Received<R>>) {
        let Some(received) = next else {
            self.has_source_ended = true;
            return;
        };
        self.window = self.settings.demand.prefetch.min(received.receipt.window());
        if received.limit.exists {
            self.window_bytes = usize::MAX;
        }
        let arrival = admission::admit(self.settings, received);
        self.queue.push(arrival);
    }

    /// Takes the next batch from the queue, if one is ready and another attempt may begin.
    fn start_batch(&mut self) -> Option<(Vec<Held<R>>, Attempt)> {
        if self.running >= self.settings.concurrency + URGENT_SLOTS {
            return None;
        }
        let batch = match self.queue.take_urgent() {
            Some(urgent) => urgent,
            None if !self.may_start_attempt() => return None,
            None => self.queue.take(self.batch_wait(), self.retries_from())?,
        };
        let attempt = self.queue.begin_attempt(&batch, self.is_prefetch_full());
        self.running += 1;
        Some((batch, attempt))
    }

    /// Takes a batch back after its attempt. Returns it if it must be acknowledged, and `None` if
    /// it is queued again. Fails if the attempt must end the run.
    fn finish_batch(
        &mut self,
        batch: Vec<Held<R>>,
        ending: Ending,
    ) -> Result<Option<Vec<Held<R>>>, Error> {
        self.running -= 1;
        match ending {
            Ending::Settled(lease) => {
                self.health.resolve(Problem::PrefetchFull);
                self.spare_leases.push(lease);
                self.queue.mark_settled(&batch);
                Ok(Some(batch))
            }
            Ending::Again => {
                self.queue.put_back(batch);
                Ok(None)
            }
            Ending::Fatal(error) => Err(error),
        }
    }

    /// Keeps a settled batch's room in the prefetch, until [`Self::finish_ack`] gets the result.
    fn begin_ack(&mut self, batch: &[Held<R>]) -> Load {
        let load = Load {
            messages: batch.len(),
            bytes: batch.iter().map(|held| held.delivery.payload.len()).sum(),
        };
        self.acknowledging.messages += load.messages;
        self.acknowledging.bytes += load.bytes;
        load
    }

    fn finish_ack(&mut self, load: Load) {
        self.acknowledging.messages -= load.messages;
        self.acknowledging.bytes -= load.bytes;
    }

    /// When the next batch is due. `None` if it must wait for a delivery or for a free slot. The
    /// retry of an urgent message begins after the next sweep at the latest.
    fn next_batch_at(&self) -> Option<Instant> {
        if !self.may_start_attempt() {
            return None;
        }
        self.queue
            .next_deadline(self.batch_wait(), self.retries_from())
    }

    fn retries_from(&self) -> Option<Instant> {
        lock(&self.worker.pause).retries_from()
    }

    /// How long a batch may wait for more messages. It does not wait if none can arrive.
    fn batch_wait(&self) -> Duration {
        if self.has_source_ended || self.is_prefetch_full() {
            Duration::ZERO
        } else {
            self.settings.batch_wait
        }
    }

    fn may_start_attempt(&self) -> bool {
        self.running < self.settings.concurrency && !self.worker.stopping.is_cancelled()
    }

    fn can_receive(&self) -> bool {
        !self.has_source_ended && self.has_room_beside(self.acknowledging)
    }

    /// Whether the queue alone fills the prefetch. Acks have a time limit, so the room that they
    /// take always becomes free again.
    fn is_prefetch_full(&self) -> bool {
        !self.has_room_beside(Load::default())
    }

    /// Whether the prefetch has room for a message, beside the queue and `other`.
    fn has_room_beside(&self, other: Load) -> bool {
        self.queue.len() + other.messages < self.window
            && self.queue.bytes() + other.bytes < self.window_bytes
    }

    /// Whether no attempt is in progress, and no further one will begin.
    fn is_done(&self) -> bool {
        let is_drained = self.has_source_ended && self.queue.is_empty();
        self.running == 0 && (self.is_stopping || is_drained)
    }

    /// Drops the messages that the broker has taken back, and updates the health and the metrics.
    fn sweep(&mut self) {
        let was_full = self.is_prefetch_full();
        self.queue.drop_revoked();
        lock(&self.worker.pause).retain_messages(|number| self.queue.holds(number));
        self.record_waiting();
        self.report_refused_dead_letters();

        if !was_full {
            self.health.resolve(Problem::PrefetchFull);
        } else if self.running == 0 {
            // A full prefetch is normal under load. It is a problem only if nothing is running.
            let reason = "the consumer cannot receive new messages, because its prefetch is full \
                of messages that are waiting for a retry. The prefetch is the limit on the \
                messages that the consumer keeps in memory (see Consumer::with_prefetch and \
                Consumer::with_prefetch_bytes)";
            self.health.report(Problem::PrefetchFull, reason);
        }
        if self.queue.is_empty() && self.queue.time_since_last_arrival() > GRACE {
            // The messages that hit the outage are dead letters, or have gone back to the broker.
            // No attempt is left that could report the end of the outage.
            self.health.resolve(Problem::Processing);
        }
    }

    /// Reports a dead letter until it is stored, or until the broker has taken its message back.
    fn report_refused_dead_letters(&self) {
        let mut refused = lock(&self.worker.refused_dead_letters);
        refused.retain(|number, _| self.queue.holds(*number));
        match refused.values().next() {
            Some(reason) => self.health.report(Problem::DeadLetter, reason),
            None => self.health.resolve(Problem::DeadLetter),
        }
    }

    fn record_waiting(&self) {
        let messages = self.queue.len();
        let oldest = self.queue.age_of_oldest();
        let metrics = self.settings.inbox.metrics();
        metrics.record_waiting(&self.settings.name, messages, oldest);
        self.health.set_waiting(Waiting { messages, oldest });
    }
}

/// Acknowledges a settled batch. A failure is only logged, because the broker then redelivers the
/// message, and the inbox skips it if it was committed.
async fn acknowledge<R: Receipt>(batch: Vec<Held<R>>) {
    let mut groups = Vec::new();
    let mut rest = batch.into_iter();
    while rest.len() > 0 {
        let group = rest.by_ref().take(ACKS_PER_JOIN);
        groups.push(join_all(group.map(|held| held.receipt.ack())));
    }

    let acks = async {
        let results = join_all(groups).await;
        results.into_iter().flatten().collect::<Result<(), _>>()
    };
    if let Err(error) = timeouts::await_broker(acks).await {
        tracing::warn!(%error, "could not acknowledge a message, so the broker may redeliver it");
    }
}
