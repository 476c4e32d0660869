//! The main loop for every broker: receive, queue, process, acknowledge. A message is acknowledged
//! only after its transaction has committed or its dead letter is confirmed.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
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
    ANSWER_TIMEOUT, Consumer, Delivery, Demand, Receipt, Source, SourceError,
    attempt::{Ending, no_answer, panic_error},
    dead_letter,
    health::Activity,
    queue::{Held, Queue},
};
use crate::consumer::{BoxError, Error, ErrorKind, HandlerTransaction, Message, backoff::Backoff};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long transactions may take to finish at shutdown. Kubernetes kills a pod after 30 seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// A busy consumer returns its connection to the pool after this long, so others are not starved.
const LEASE_TIME: Duration = Duration::from_millis(100);

/// How often messages that the broker has taken back are dropped from the in-memory queue.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

impl Consumer {
    /// Processes messages until `shutdown` completes or the source ends. Transactions in progress
    /// then have 20 seconds to finish, and all other messages are handed back to the broker.
    ///
    /// The handler is an `async fn` or a closure. It is cloned for each message, so it should
    /// borrow shared state or own an `Arc` of it. Its error is any error type or `anyhow::Error`. A
    /// closure that uses `?` must name that type, as `anyhow::Ok(())` or `Ok::<_, MyError>(())` do.
    ///
    /// All handlers share the task that awaits this method, so they must not block.
    ///
    /// # Errors
    /// Fails if retrying cannot help: a password is wrong, the queue or dead-letter queue does not
    /// exist, the columns do not match the inbox, or the inbox is missing at startup.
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
        let connections = self.pool.options().get_max_connections() as usize;
        self.concurrency = self.concurrency.min(connections);
        // Lock waits must time out first, or they would count as failures of a slow handler.
        self.inbox.lock_timeout = self.inbox.lock_timeout.min(self.timeout / 2);
        let handler = move |transaction, delivery| handler(transaction, delivery).err_into();
        let stopping = CancellationToken::new();
        let consuming = async {
            stopping
                .run_until_cancelled(self.wait_for_inbox())
                .await
                .transpose()?;
            self.consume(&mut source, &stopping, handler).await
        };
        let too_late = async {
            shutdown.await;
            stopping.cancel();
            sleep(SHUTDOWN_TIMEOUT).await;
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

    /// Waits until the database is reachable, and checks the inbox's key, columns and privileges.
    async fn wait_for_inbox(&self) -> Result<(), Error> {
        for failures in 1.. {
            let check = async {
                let mut lease = self.begin().await?;
                let table =
                    timeout(ANSWER_TIMEOUT, self.inbox.read_table(&mut *lease.lend()?)).await;
                let table = table.map_err(|_| no_answer())??;
                match self.set_columns {
                    Some(_) => table.keys_with_id(&self.inbox).map(drop),
                    None => table.plan(&self.inbox, Vec::new()).map(drop),
                }
            };
            let Err(error) = check.await else { break };
            if matches!(error.kind(), ErrorKind::Misconfigured | ErrorKind::Unusable) {
                return Err(error);
            }
            self.health.pause(Activity::Processing, error);
            sleep(Backoff::DEFAULT.after(failures)).await;
        }
        self.health.resume(Activity::Processing);
        Ok(())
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
        loop {
            let has_room = !has_ended && queue.len() < self.prefetch;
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
                        self.health.resume(Activity::Processing);
                        spare_lease = lease.filter(|lease| lease.since.elapsed() < LEASE_TIME);
                        queue.release(&batch);
                        acks.push(acknowledge(batch));
                    }
                    Ending::Again => queue.put_back(batch),
                    Ending::Fatal(error) => return Err(error),
                },
                next = deliveries.next(), if has_room && !is_stopping => match next.transpose()? {
                    Some((delivery, receipt)) => self.admit(&mut queue, delivery, receipt),
                    None => has_ended = true,
                },
                Some(()) = acks.next() => {}
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {}
                _ = sweep.tick() => self.sweep(&mut queue),
                () = &mut stop, if !is_stopping => is_stopping = true,
            }
        }
    }

    /// Wraps the source in a stream, so that `select!` cannot cancel a call and lose a message.
    fn deliveries<S: Source>(
        &self,
        source: &mut S,
    ) -> impl Stream<Item = Result<(Delivery, S::Receipt), Error>> {
        stream::unfold((source, false), move |(source, is_connected)| async move {
            let next = self.receive(source, is_connected).await.transpose()?;
            Some((next, (source, true)))
        })
    }

    /// Waits for the next delivery, and reconnects with backoff for as long as the broker is down.
    async fn receive<S: Source>(
        &self,
        source: &mut S,
        is_connected: bool,
    ) -> Result<Option<(Delivery, S::Receipt)>, Error> {
        let demand = Demand {
            prefetch: self.prefetch,
            is_ordered: self.find_key.is_some(),
        };
        let mut failures = 0;
        loop {
            let next = async {
                if failures > 0 || !is_connected {
                    timeout(CONNECT_TIMEOUT, source.connect(demand)).await??;
                    self.health.resume(Activity::Receiving);
                }
                source.next().await
            };
            let problem = match next.await {
                Ok(next) => return Ok(next),
                Err(SourceError::Permanent(error)) => {
                    return Err(Error::caused_by(ErrorKind::Broker, error));
                }
                Err(SourceError::Transient(error)) => Error::caused_by(ErrorKind::Broker, error),
            };
            self.health.pause(Activity::Receiving, problem);
            failures += 1;
            sleep(Backoff::DEFAULT.after(failures)).await;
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
            let message = Message::new(id, &delivery.topic);
            match &self.set_columns {
                Some(set) => set(message, &delivery),
                None => Ok(message),
            }
        }));
        let message = message.unwrap_or_else(|panic| Err(panic_error(panic)));
        let message = message.map_err(|error| Error::caused_by(ErrorKind::Rejected, error));
        queue.push(key, delivery, receipt, message);
    }

    fn sweep<R: Receipt>(&self, queue: &mut Queue<R>) {
        queue.drop_revoked();
        if queue.len() == 0 {
            // End the pause: the messages that hit the outage have gone back to the broker.
            self.health.resume(Activity::Processing);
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
