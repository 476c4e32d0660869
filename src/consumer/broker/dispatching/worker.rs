//! One attempt to process a batch in a transaction, or to dead-letter a message. A message is
//! "settled", and may be acknowledged, only once the commit or the dead letter is confirmed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    handlers::Handlers, progress::Progress, queue::Held, span::Spans, spare_leases::SpareLease,
};
use crate::consumer::{
    BoxError, Error, ErrorKind, HandlerTransaction, Message, MessageId,
    batch::{self, Evidence},
    broker::{
        delivery::Delivery,
        health::{Health, Problem},
        receiving::admission,
        retrying::{
            dead_letter, lost_connection,
            pause::{Attempt, Pause},
            retry_limits::Decision,
        },
        settings::Settings,
        source::Receipt,
        timeouts::{self, DEFAULT_BACKOFF},
    },
    lock,
    retry_rules::Blame,
    time_limit,
    transaction::Lease,
};

/// The pause after a database failure, so that waiting messages do not flood it with connections.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Makes the attempts of one run. Several of them are in progress at once.
pub(crate) struct Worker<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) health: &'a Health,
    pub(crate) progress: &'a Progress,
    pub(crate) stopping: &'a CancellationToken,
    /// The broker's name in spans.
    pub(crate) system: &'static str,
    pub(crate) pause: Mutex<Pause>,
    /// Why the dead letter of a message was not stored, by the message's number. The dispatcher
    /// reports these to the health, and removes those of the messages that it no longer holds.
    pub(crate) refused_dead_letters: Mutex<BTreeMap<u64, String>>,
    /// When a stuck message was last logged, or else when the run began.
    pub(crate) stuck_logged_at: Mutex<Instant>,
    /// Whether a message waits in the queue. The dispatcher sets this, and each commit reads it.
    pub(crate) has_backlog: Arc<AtomicBool>,
}

/// How an attempt has ended.
pub(crate) enum Ending {
    /// The batch is done and can be acknowledged. The connection can be reused for the next batch.
    Settled(Option<SpareLease>),
    /// The batch returns to the consumer's in-memory queue, to be tried again.
    Again,
    /// The run must end with this error.
    Fatal(Error),
}

/// An attempt that has failed.
struct Failed {
    error: Error,
    /// The indexes of the messages that the handler had at the time. Empty if it was not running.
    in_handler: Vec<usize>,
    has_reached_handler: bool,
    is_claim_too_slow: bool,
}

impl Failed {
    /// The index of the message at fault, which is known if the handler had no other message.
    fn culprit(&self) -> Option<usize> {
        match self.in_handler[..] {
            [index] => Some(index),
            _ => None,
        }
    }

    fn evidence<R>(&self, batch: &[Held<R>]) -> Evidence {
        let is_in_handler = !self.in_handler.is_empty();
        let repeats_for = |index: usize| batch[index].history.is_repeated(&self.error);
        let is_repeated = if is_in_handler {
            // New messages may have joined the batch since its last failure.
            self.in_handler.iter().copied().any(repeats_for)
        } else {
            repeats_for(0)
        };
        Evidence {
            culprit: self.culprit(),
            is_in_handler,
            is_claim_too_slow: self.is_claim_too_slow,
            is_repeated,
        }
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self {
            error,
            in_handler: Vec::new(),
            has_reached_handler: false,
            is_claim_too_slow: false,
        }
    }
}

impl Worker<'_> {
    /// Takes the next step for a batch. A message that has a dead-letter reason or no inbox row is
    /// always alone in its batch.
    ///
    /// 1. A message whose dead letter could not be stored is published again.
    /// 2. A message without an inbox row fails, unless the row can be built now.
    /// 3. At shutdown, a message that is near the delivery limit moves to the back of its queue.
    /// 4. Any other batch is processed in a transaction.
    pub(crate) async fn attempt<R, F>(
        &self,
        batch: &mut [Held<R>],
        attempt: Attempt,
        spare_lease: Option<SpareLease>,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
    ) -> Ending
    where
        R: Receipt,
        F: Future<Output = Result<(), BoxError>>,
    {
        // Only the last case needs the database. The others release the connection before waiting.
        if let [held] = batch
            && let Some(reason) = held.dead_letter_reason.clone()
        {
            drop(spare_lease);
            return self.store_dead_letter(held, reason).await;
        }
        if let [held] = batch {
            admission::rebuild_failed_row(self.settings, held);
        }
        if let [held] = batch
            && let Err(error) = &held.message
        {
            drop(spare_lease);
            let failed = Failed::from(error.clone());
            self.plan_retry_or_dead_letter(held, failed, attempt);
            return self.carry_out_plan(held).await;
        }
        if let [held] = batch
            && self.stopping.is_cancelled()
        {
            drop(spare_lease);
            return move_to_back_if_near_limit(held).await;
        }
        self.process(batch, attempt, spare_lease, handler).await
    }

    /// Processes a batch in one transaction.
    async fn process<R, F>(
        &self,
        batch: &mut [Held<R>],
        attempt: Attempt,
        spare_lease: Option<SpareLease>,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
    ) -> Ending
    where
        R: Receipt,
        F: Future<Output = Result<(), BoxError>>,
    {
        let arrived_at = batch.iter().map(|held| held.arrived_at).max();
        let begin = self.begin(spare_lease, arrived_at.unwrap_or_else(Instant::now));
        let Some((lease, acquired_at)) = self.stopping.run_until_cancelled(begin).await else {
            return Ending::Again;
        };
        // The broker may have taken a message back during the wait for a connection, and another
        // consumer may have it by now.
        if batch.iter().any(Held::is_revoked) {
            return Ending::Again;
        }

        let deliveries = deliveries_of(batch);
        let mut spans = Spans::new(self.settings, self.system, &deliveries);
        let result = match lease {
            Ok(lease) => {
                self.transact(lease, batch, deliveries, &mut spans, handler)
                    .await
            }
            Err(error) => Err(Failed::from(error)),
        };
        match result {
            Ok((lease, processed)) => {
                self.record_commit(processed, attempt);
                Ending::Settled(Some(SpareLease::new(lease, acquired_at)))
            }
            Err(failed) => self.handle_failure(batch, &spans, failed, attempt).await,
        }
    }

    /// Begins a transaction on the spare lease if its connection still works, and otherwise on a
    /// new one. Also returns when the lease was acquired.
    async fn begin(
        &self,
        spare_lease: Option<SpareLease>,
        arrived_at: Instant,
    ) -> (Result<Lease, Error>, Instant) {
        if let Some(spare) = spare_lease
            && let Some((lease, acquired_at)) = spare.resume(arrived_at).await
        {
            return (Ok(lease), acquired_at);
        }
        let lease = self.settings.inbox.begin(&self.settings.pool).await;
        let series = lease.map(|lease| lease.into_series(Arc::clone(&self.has_backlog)));
        (series, Instant::now())
    }

    /// Runs the inbox's transaction with a time limit, and calls the handler for the new messages.
    /// Returns the lease and the number of those messages.
    async fn transact<R, F>(
        &self,
        mut lease: Lease,
        batch: &[Held<R>],
        deliveries: Vec<Delivery>,
        spans: &mut Spans,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
    ) -> Result<(Lease, usize), Failed>
    where
        R: Receipt,
        F: Future<Output = Result<(), BoxError>>,
    {
        let messages = inbox_rows(batch)?;
        let mut handlers = Handlers::new(self.settings, batch, spans);
        let handle =
            |connection, new_indexes| handlers.run(connection, deliveries, new_indexes, handler);
        let transaction = self.settings.inbox.transact(&mut lease, &messages, handle);

        let limit = time_limit::for_silent_database(self.settings.inbox.timeout);
        let result = timeout(limit, transaction).await;
        let error = match result {
            Ok(Ok((_, processed))) => return Ok((lease, processed)),
            Ok(Err(error)) if error.is_connection_lost && handlers.has_claimed => {
                // The diagnosis may need this connection's place in the pool.
                drop(lease);
                let duration = handlers.limit.started_at.elapsed();
                lost_connection::diagnose(&self.settings.pool, error, duration).await
            }
            Ok(Err(mut error)) => {
                // A connection that was lost before any handler ran says nothing about the message.
                error.is_connection_lost = false;
                error
            }
            Err(_) => {
                let error = time_limit::database_timeout_error(limit);
                lost_connection::log_abandoned(&error);
                error
            }
        };
        Err(Failed {
            error,
            is_claim_too_slow: !handlers.has_claimed && handlers.limit.check_after_claim().is_err(),
            in_handler: handlers.running,
            has_reached_handler: handlers.has_claimed,
        })
    }

    /// Updates the progress, the health and the pause after a commit. `processed` is the number of
    /// messages that were not duplicates.
    fn record_commit(&self, processed: usize, attempt: Attempt) {
        self.progress.record_commit(processed);
        self.health.resolve(Problem::Processing);
        self.health.resolve(Problem::Database);
        // A batch of duplicates has run no handler, so it must not end the pause.
        if processed > 0 {
            lock(&self.pause).record_commit(attempt, Instant::now());
            self.health.resolve(Problem::EveryMessageFails);
        }
    }

    /// Reports a failed transaction, and prepares its messages for their next attempt.
    async fn handle_failure<R: Receipt>(
        &self,
        batch: &mut [Held<R>],
        spans: &Spans,
        failed: Failed,
        attempt: Attempt,
    ) -> Ending {
        let kind = failed.error.kind;
        spans.record_failure(kind);
        if kind == ErrorKind::Misconfigured {
            return Ending::Fatal(failed.error);
        }

        let evidence = failed.evidence(batch);
        let is_worth_splitting = batch::is_worth_splitting(&failed.error, evidence);
        spans.of_failure(evidence.culprit).in_scope(|| {
            self.update_outage_status(&failed.error, evidence.is_repeated);
            match batch {
                [held] => {
                    // Such a message must not make another batch fail.
                    if is_worth_splitting {
                        held.max_batch = 1;
                    }
                    self.plan_retry_or_dead_letter(held, failed, attempt);
                }
                _ if is_worth_splitting => self.split_batch(batch, failed, attempt),
                _ => self.delay_batch(batch, &failed.error),
            }
        });

        if Blame::of(kind) == Blame::Outage {
            sleep(RECONNECT_PAUSE).await;
        }
        match batch {
            [held] => self.carry_out_plan(held).await,
            _ => Ending::Again,
        }
    }

    /// Reports an outage if this error suggests one, and ends it if the error shows that the
    /// database works. A retry that is still blocked says nothing about other messages.
    fn update_outage_status(&self, error: &Error, is_repeated: bool) {
        let blame = Blame::of(error.kind);
        // A lock timeout may mean that a migration has locked a whole table.
        let may_be_outage = blame == Blame::Unclear || error.kind == ErrorKind::Locked;

        if blame == Blame::Outage || (may_be_outage && !is_repeated) {
            self.health.report(Problem::Processing, error);
        } else if !may_be_outage {
            self.health.resolve(Problem::Processing);
        }
    }

    /// Lets the messages of a failed batch be tried in smaller ones, which uses up no attempts.
    /// Also plans the retry of the messages that the handler has postponed.
    fn split_batch<R>(&self, batch: &mut [Held<R>], failed: Failed, attempt: Attempt) {
        let error = &failed.error;
        self.settings.inbox.report_split(batch.len(), error);
        for part in batch::split(batch.len(), failed.culprit()) {
            let size = part.len();
            for held in &mut batch[part] {
                held.max_batch = size;
            }
        }

        // Without this, postponed messages would be tried again at once, in their smaller batches.
        if error.kind == ErrorKind::Postponed {
            match failed.culprit() {
                Some(index) => self.plan_retry_or_dead_letter(&mut batch[index], failed, attempt),
                None => self.delay_batch(batch, error),
            }
        }
    }

    /// Lets the messages of a failed batch wait for the same time, so that they stay together. The
    /// failure may not be their own, so it does not count in `Delivery::attempt`.
    fn delay_batch<R>(&self, batch: &mut [Held<R>], error: &Error) {
        tracing::debug!(messages = batch.len(), %error, "a failed batch waits for its retry");
        let now = Instant::now();
        let retries = batch[0].history.retries + 1;
        let backoff = || self.settings.retry.backoff.pause_after(retries);
        let wait = error.retry_after().unwrap_or_else(backoff);
        for held in batch {
            self.record_failure(held, error, now);
            self.settings.inbox.metrics().record_retry(error.kind);
            held.delay(now, wait);
        }
    }

    fn record_failure<R>(&self, held: &mut Held<R>, error: &Error, now: Instant) {
        self.settings.inbox.metrics().record_failure(error.kind);
        let processed = self.progress.processed();
        held.history
            .record_failure(error, processed, &lock(&self.pause), now);
    }

    /// Delays a message that has failed, or marks it to be dead-lettered.
    fn plan_retry_or_dead_letter<R>(&self, held: &mut Held<R>, failed: Failed, attempt: Attempt) {
        let (error, now) = (&failed.error, Instant::now());
        self.record_failure(held, error, now);
        let message = held.as_failed(attempt);
        let policy = &self.settings.retry;
        let decision = policy.decide(
            &mut held.history,
            error,
            message,
            &mut lock(&self.pause),
            now,
        );
        if held.history.may_be_at_fault(error) && !error.is_final_rejection() {
            self.report_pause(&failed);
        }

        let Decision::Retry {
            after,
            uses_attempt,
        } = decision
        else {
            held.dead_letter_reason = Some(failed.error);
            held.max_batch = 1;
            return;
        };
        held.delay(now, after);
        // A postponement uses up no attempt, but it counts in `Delivery::attempt`.
        if uses_attempt || error.kind == ErrorKind::Postponed {
            held.delivery.attempt += 1;
        }

        self.settings.inbox.metrics().record_retry(error.kind);
        if uses_attempt {
            tracing::warn!(%error, "processing a message failed; the message will be retried");
        } else {
            tracing::debug!(%error, "a message will be retried without using up an attempt");
            self.log_if_stuck(held, error, now);
        }
    }

    /// Warns about a message that has been failing for longer than the patience. Retries that use
    /// up no attempts never end, and need not change the status. At most one message is logged in
    /// each such period, because an outage affects all of them.
    fn log_if_stuck<R>(&self, held: &Held<R>, error: &Error, now: Instant) {
        let patience = self.settings.retry.patience;
        let failing_for = held.history.failing_for(now);
        let mut logged_at = lock(&self.stuck_logged_at);
        if failing_for > patience && now - *logged_at > patience {
            *logged_at = now;
            tracing::warn!(
                id = held.id.as_ref().map(MessageId::as_str),
                seconds = failing_for.as_secs(),
                %error,
                "a message keeps failing without using up its attempts; it is retried until it \
                 succeeds, and later messages with its ordering key wait behind it"
            );
        }
    }

    /// If the consumer is paused, reports that to the health with this failure and its remedy.
    fn report_pause(&self, failed: &Failed) {
        let is_paused = lock(&self.pause).is_paused();
        let Some(threshold) = self.settings.pause_threshold.filter(|_| is_paused) else {
            return;
        };
        let remedy = if failed.has_reached_handler {
            "Either the handler depends on a system that is unavailable, or all remaining \
             messages are ones that the handler cannot process. To move such messages to the \
             dead-letter queue, return Failure::reject from the handler, or"
        } else {
            "The last message failed before the handler was called, so check the consumer's \
             IdSource, the functions passed to ordered_by and with_column, and the inbox's \
             columns. If those are correct, and the messages belong in the dead-letter queue,"
        };
        let reason = format!(
            "{threshold} messages in a row have failed, so the consumer has paused, and retries \
             messages at a reduced rate until one succeeds. {remedy} turn the pause off with \
             Consumer::with_pause_threshold(None). The last error was: {}",
            failed.error
        );
        self.health.report(Problem::EveryMessageFails, reason);
    }

    /// Finishes a failed attempt at a single message. A dead letter is published at once, because
    /// a pause would delay the message's next turn, and may be waiting for its room.
    async fn carry_out_plan<R: Receipt>(&self, held: &mut Held<R>) -> Ending {
        match held.dead_letter_reason.clone() {
            Some(reason) => self.store_dead_letter(held, reason).await,
            None => move_to_back_if_near_limit(held).await,
        }
    }

    /// Publishes a dead letter. The message is settled once the broker has confirmed it. After a
    /// failure, the message is tried again with a backoff, and only the first failure is logged.
    async fn store_dead_letter<R: Receipt>(&self, held: &mut Held<R>, reason: Error) -> Ending {
        if held.is_revoked() {
            return Ending::Again;
        }

        let id = held.id.as_ref().map(MessageId::as_str).unwrap_or_default();
        let topic = &held.delivery.topic;
        let position = held.delivery.position.as_deref();
        let headers = dead_letter::headers(held.id.as_ref(), &held.delivery, &reason);
        let publish = held.receipt.dead_letter(&held.delivery, &headers);
        if let Err(error) = timeouts::await_broker(publish).await {
            let problem = format!(
                "could not move message {id:?} to the dead-letter queue, and will retry while \
                 later messages with its ordering key wait; check that the queue exists, that the \
                 consumer may write to it, and that it accepts a message of this size. The last \
                 error was: {error}"
            );
            let earlier = lock(&self.refused_dead_letters).insert(held.number, problem.clone());
            if earlier.is_none() {
                tracing::warn!(topic, position, "{problem}");
            }
            held.history.retries += 1;
            let wait = DEFAULT_BACKOFF.pause_after(held.history.retries);
            held.delay(Instant::now(), wait);
            return Ending::Again;
        }

        tracing::error!(id, topic, position, %reason, "moved a message to the dead-letter queue");
        self.settings
            .inbox
            .metrics()
            .record_dead_letter(reason.kind);
        Ending::Settled(None)
    }
}

fn inbox_rows<R>(batch: &[Held<R>]) -> Result<Vec<Message>, Error> {
    let mut rows = Vec::with_capacity(batch.len());
    for held in batch {
        rows.push(held.message.clone()?);
    }
    Ok(rows)
}

/// The messages as their handlers get them, with the same indexes as in the batch. None is left
/// out, because a message without an id has no inbox row and never reaches [`Worker::process`].
fn deliveries_of<R>(batch: &[Held<R>]) -> Vec<Delivery> {
    let mut deliveries = Vec::with_capacity(batch.len());
    for held in batch {
        if let Some(id) = &held.id {
            deliveries.push(held.delivery.clone().with_id(id.clone()));
        }
    }
    deliveries
}

/// Moves a message that has to wait to the back of the broker's queue, if it is near the delivery
/// limit. That resets its count. It cannot keep a message alive that crashes the process, because
/// the process has survived an attempt at the message, or has lived until its shutdown.
async fn move_to_back_if_near_limit<R>(held: &Held<R>) -> Ending {
    let Some(back_of_queue) = &held.limit.back_of_queue else {
        return Ending::Again;
    };

    let headers = dead_letter::identity_headers(held.id.as_ref(), &held.delivery);
    let copy = back_of_queue.publish(&held.delivery.payload, &headers);
    match timeouts::await_broker(copy).await {
        Ok(()) => Ending::Settled(None),
        // The message stays here, and its next failure tries the move again.
        Err(_) => Ending::Again,
    }
}
