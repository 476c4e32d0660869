//! The main loop for every broker: receive, queue, process, acknowledge. A message is acknowledged
//! only after its transaction has committed or its dead letter is confirmed.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::atomic::Ordering,
    time::Duration,
};

use futures_util::{
    Stream, StreamExt, TryFutureExt,
    future::{OptionFuture, join_all},
    stream::{self, FuturesUnordered},
};
use tokio::time::{interval, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    ANSWER_TIMEOUT, CONNECT_TIMEOUT, Consumer, Delivery, Receipt, Source, SourceError, Status,
    attempt::{Ending, RETURNED_TOO_OFTEN, panic_error},
    dead_letter,
    health::{GRACE, Problem},
    queue::{Held, Queue},
};
use crate::consumer::{
    BoxError, Error, ErrorKind, HandlerTransaction, Message, backoff::Backoff, metrics,
};

/// A busy consumer returns its connection to the pool after this long, so others are not starved.
const LEASE_TIME: Duration = Duration::from_millis(100);

/// How often the health is updated, and messages that the broker has taken back are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// The pauses between connections keep growing until a message is processed again.
#[derive(Default)]
struct Reconnects {
    is_connected: bool,
    failures: u32,
    processed: usize,
}

impl Consumer {
    /// Processes messages until `shutdown` completes or the source ends. Transactions in progress
    /// then have time to finish, and all other messages are handed back to the broker.
    ///
    /// The handler is an `async fn` or a closure. It is cloned for each message, so it should
    /// borrow shared state or own an `Arc` of it. Its error is any error type or `anyhow::Error`. A
    /// closure that uses `?` must name that type, as `anyhow::Ok(())` or `Ok::<_, MyError>(())` do.
    ///
    /// All handlers share the task that awaits this method, so they must not block.
    ///
    /// # Errors
    /// Fails if retrying cannot help: a password is wrong, the queue or dead-letter queue does not
    /// exist, the columns do not match the inbox, the inbox is missing at startup or belongs to
    /// another consumer, or the broker's client cannot parse a message.
    pub async fn run<S, F, E>(
        mut self,
        mut source: S,
        shutdown: impl Future,
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Result<(), Error>
    where
        S: Source,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        let handler = move |transaction, delivery| handler(transaction, delivery).err_into();
        let (stopping, limit) = (CancellationToken::new(), self.shutdown_timeout);
        let consuming = async {
            let checked = stopping.run_until_cancelled(self.wait_for_inbox()).await;
            checked.transpose()?;
            tokio::select! {
                result = self.consume(&mut source, &stopping, handler) => result,
                error = self.watch_database() => Err(error),
            }
        };
        let too_late = async {
            shutdown.await;
            stopping.cancel();
            sleep(limit).await;
            tracing::warn!("the shutdown took too long; transactions in progress are rolled back");
        };
        let result = tokio::select! {
            result = consuming => result,
            () = too_late => Ok(()),
        };
        if timeout(ANSWER_TIMEOUT, source.close()).await.is_err() {
            tracing::warn!("timed out while disconnecting from the broker");
        }
        result
    }

    async fn consume<S: Source, F: Future<Output = Result<(), BoxError>>>(
        &self,
        source: &mut S,
        stopping: &CancellationToken,
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Result<(), Error> {
        let mut deliveries = pin!(self.deliveries(source));
        let mut queue = Queue::<S::Receipt>::new(self.batch_size);
        let (mut attempts, mut acks) = (FuturesUnordered::new(), FuturesUnordered::new());
        let (mut stop, mut sweep) = (pin!(stopping.cancelled()), interval(SWEEP_INTERVAL));
        let (mut is_stopping, mut has_ended, mut spare_lease) = (false, false, None);
        let mut window = self.demand.prefetch;
        loop {
            let is_full = queue.len() >= window || queue.bytes >= self.demand.prefetch_bytes;
            let has_room = !has_ended && !is_full;
            let batch_wait = if has_room {
                self.batch_wait
            } else {
                Duration::ZERO
            };
            let slots = if stopping.is_cancelled() {
                0
            } else {
                self.concurrency
            };
            while attempts.len() < slots
                && let Some(mut batch) = queue.take(batch_wait)
            {
                let (lease, handler) = (spare_lease.take(), handler.clone());
                attempts.push(async move {
                    let ending = self
                        .attempt::<S, F>(&mut batch, lease, stopping, handler)
                        .await;
                    (batch, ending)
                });
            }
            // Release an unused connection, so that it does not sit idle in transaction.
            spare_lease = None;
            let is_done = is_stopping || has_ended && queue.len() == 0;
            if is_done && attempts.is_empty() && acks.is_empty() {
                return Ok(());
            }
            let deadline = queue
                .next_deadline(batch_wait)
                .filter(|_| attempts.len() < slots);
            tokio::select! {
                Some((batch, ending)) = attempts.next() => match ending {
                    Ending::Settled(lease) => {
                        self.health.resume(Problem::PrefetchFull);
                        spare_lease = lease.filter(|lease| lease.since.elapsed() < LEASE_TIME);
                        queue.release(&batch);
                        acks.push(acknowledge(batch));
                    }
                    Ending::Again => queue.put_back(batch),
                    Ending::Fatal(error) => return Err(error),
                },
                next = deliveries.next(), if has_room && !is_stopping => match next.transpose()? {
                    Some((delivery, receipt)) => {
                        window = self.demand.prefetch.min(receipt.window());
                        self.admit(&mut queue, delivery, receipt);
                    }
                    None => has_ended = true,
                },
                Some(()) = acks.next() => {}
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {}
                _ = sweep.tick() => self.sweep(&mut queue, is_full, attempts.is_empty()),
                () = &mut stop, if !is_stopping => is_stopping = true,
            }
        }
    }

    /// Wraps the source in a stream, so that `select!` cannot cancel a call and lose a message.
    fn deliveries<S: Source>(
        &self,
        source: &mut S,
    ) -> impl Stream<Item = Result<(Delivery, S::Receipt), Error>> {
        stream::unfold(
            (source, Reconnects::default()),
            move |mut state| async move {
                let next = self.receive(state.0, &mut state.1).await;
                Some((next.transpose()?, state))
            },
        )
    }

    /// Waits for the next delivery, and reconnects with backoff for as long as the broker is down.
    async fn receive<S: Source>(
        &self,
        source: &mut S,
        state: &mut Reconnects,
    ) -> Result<Option<(Delivery, S::Receipt)>, Error> {
        loop {
            let next = async {
                if !state.is_connected {
                    timeout(CONNECT_TIMEOUT, source.connect(self.demand)).await??;
                    state.is_connected = true;
                    self.health.resume(Problem::Broker);
                    self.health.set_phase(Status::Working);
                }
                source.next().await
            };
            let error = match next.await {
                Ok(next) => return Ok(next),
                Err(SourceError::Permanent(error)) => {
                    return Err(Error::new(ErrorKind::Broker, error));
                }
                Err(SourceError::Transient(error)) => Error::new(ErrorKind::Broker, error),
            };
            if std::mem::take(&mut state.is_connected) {
                tracing::warn!(%error, "the consumer connects again");
            }
            self.health.pause(Problem::Broker, error);
            let processed = self.processed.load(Ordering::Relaxed);
            if std::mem::replace(&mut state.processed, processed) != processed {
                state.failures = 0;
            }
            state.failures += 1;
            sleep(Backoff::DEFAULT.after(state.failures)).await;
        }
    }

    /// Finds the id, the key and the columns of a delivery, and queues it. If one of the user's
    /// functions fails or panics, only this message is rejected.
    fn admit<R: Receipt>(&self, queue: &mut Queue<R>, mut delivery: Delivery, receipt: R) {
        dead_letter::restore(&mut delivery);
        delivery.attempt = 1;
        let mut key = None;
        let message = catch_unwind(AssertUnwindSafe(|| {
            let id = self.id_source.find(&delivery).ok_or("it has no valid id")?;
            delivery.id = id.to_string();
            key = match &self.find_key {
                Some(find) => find(&delivery).map(String::into_bytes),
                None => delivery.key.clone(),
            };
            delivery.key = delivery.key.take().or_else(|| key.clone());
            if receipt.is_exhausted() {
                return Err(RETURNED_TOO_OFTEN.into());
            }
            let id = if self.has_own_ids {
                id.for_consumer(&self.name)
            } else {
                id
            };
            let mut message = Message::new(id, &delivery.topic);
            if let Some(column) = &self.name_column {
                message = message.with(column, &self.name);
            }
            for (column, value) in &self.columns {
                message.columns.insert(column.clone(), value(&delivery)?);
            }
            Ok(message)
        }));
        let message = message.unwrap_or_else(|panic| Err(panic_error(panic)));
        let message = message.map_err(|error| Error::new(ErrorKind::Rejected, error));
        queue.push(key, delivery, receipt, message);
    }

    fn sweep<R: Receipt>(&self, queue: &mut Queue<R>, is_full: bool, is_idle: bool) {
        queue.drop_revoked();
        let (messages, oldest) = (queue.len(), queue.age_of_oldest());
        metrics::waiting(&self.inbox, &self.name, messages, oldest);
        self.health.set_waiting((messages, oldest));
        if !is_full {
            self.health.resume(Problem::PrefetchFull);
        } else if is_idle {
            let reason = "the prefetch is full of messages that wait for a retry";
            self.health.pause(Problem::PrefetchFull, reason);
        }
        if messages == 0 && queue.last_arrival.elapsed() > GRACE {
            // The messages that hit the outage are dead letters, or have gone back to the broker.
            self.health.resume(Problem::Processing);
        }
    }
}

async fn acknowledge<R: Receipt>(batch: Vec<Held<R>>) {
    let acks = join_all(batch.into_iter().map(|held| held.receipt.ack()));
    let error = match timeout(ANSWER_TIMEOUT, acks).await {
        Ok(results) => results.into_iter().find_map(Result::err),
        Err(elapsed) => Some(elapsed.into()),
    };
    if let Some(error) = error {
        tracing::warn!(%error, "an ack failed, so the broker will redeliver the message");
    }
}
