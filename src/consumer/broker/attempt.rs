//! One attempt to process a batch in a transaction, or to dead-letter a message. A message is
//! "settled", and may be acknowledged, only once the commit or the dead letter is confirmed.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use sqlx::Executor;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span, field::Empty};

use super::{ANSWER_TIMEOUT, Consumer, Delivery, Receipt, Source, health::Problem, queue::Held};
use crate::consumer::{
    BoxError, Error, ErrorKind, HandlerTransaction,
    kind::Blame,
    transaction::{Lease, Shared},
};

/// The pause after a database failure, so that waiting messages do not flood it with connections.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) const RETURNED_TOO_OFTEN: &str =
    "the broker has delivered it too often; it may crash the process";

pub(super) enum Ending {
    /// The batch is done and can be acknowledged. The connection can be reused for the next batch.
    Settled(Option<Lease>),
    /// The batch returns to the consumer's in-memory queue, to be tried again.
    Again,
    Fatal(Error),
}

impl Consumer {
    pub(super) async fn attempt<S: Source, F: Future<Output = Result<(), BoxError>>>(
        &self,
        batch: &mut [Held<S::Receipt>],
        lease: Option<Lease>,
        stopping: &CancellationToken,
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Ending {
        if let [held] = batch
            && let Err(error) = held.message.clone()
        {
            drop(lease);
            return self.store_dead_letter(held, error).await;
        }
        let lease = match lease {
            Some(lease) => Ok(lease),
            None => tokio::select! {
                lease = self.begin() => lease,
                () = stopping.cancelled() => return Ending::Again,
            },
        };
        if batch.iter().any(|held| held.receipt.is_revoked()) {
            return Ending::Again;
        }
        let spans: Vec<_> = batch
            .iter()
            .map(|held| self.span(S::SYSTEM, &held.delivery))
            .collect();
        let mut culprit = None;
        let work = async {
            self.transact(lease?, batch, &spans, &mut culprit, handler)
                .await
        };
        let error = match work.await {
            Ok(lease) => return Ending::Settled(Some(lease)),
            Err(error) => error,
        };
        let kind = error.kind();
        for span in &spans {
            span.record("error.type", kind.label());
            span.record("otel.status_code", "error");
        }
        if kind == ErrorKind::Misconfigured {
            return Ending::Fatal(error);
        }
        spans[culprit.unwrap_or(0)].in_scope(|| self.plan_retry(batch, error, culprit));
        if kind.blame() == Blame::Outage {
            sleep(RECONNECT_PAUSE).await;
        }
        match batch {
            [held] => self.move_to_back(held).await,
            _ => Ending::Again,
        }
    }

    pub(super) async fn begin(&self) -> Result<Lease, Error> {
        let limit = self.pool.options().get_acquire_timeout();
        in_time(
            limit.saturating_add(ANSWER_TIMEOUT),
            self.inbox.begin(&self.pool),
        )
        .await
    }

    /// Runs the inbox's transaction with a time limit, and calls the handler for each new message.
    /// `culprit` gets the index of the message whose handler is running.
    async fn transact<R: Receipt, F: Future<Output = Result<(), BoxError>>>(
        &self,
        lease: Lease,
        batch: &[Held<R>],
        spans: &[Span],
        culprit: &mut Option<usize>,
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Result<Lease, Error> {
        let messages: Result<Vec<_>, _> = batch.iter().map(|held| held.message.clone()).collect();
        let (messages, start, mut has_claimed) = (messages?, Instant::now(), false);
        let is_claimed = &mut has_claimed;
        let handle_all = |shared: Shared, new: Vec<usize>| async move {
            *is_claimed = true;
            for (index, span) in spans.iter().enumerate() {
                span.record("inboxd.duplicate", new.binary_search(&index).is_err());
            }
            for &index in &new {
                *culprit = Some(index);
                let is_first = !self.has_met_new_message.swap(true, Ordering::Relaxed);
                if is_first && batch[index].receipt.may_have_crashed() {
                    return Err(Error::new(ErrorKind::Rejected, RETURNED_TOO_OFTEN));
                }
                let (handler, delivery) = (handler.clone(), batch[index].delivery.clone());
                let limit = self.timeout.saturating_sub(start.elapsed());
                let handling = shared.clone().handle(move |transaction| {
                    contained(limit, async move { handler(transaction, delivery).await })
                });
                handling.instrument(spans[index].clone()).await?;
            }
            *culprit = None;
            Ok(new.len())
        };
        let work = self.inbox.transact(lease, &messages, handle_all).map(Ok);
        let mut error = match in_time(self.timeout.saturating_add(ANSWER_TIMEOUT), work).await? {
            Ok((lease, _, processed)) => {
                self.processed.fetch_add(processed, Ordering::Relaxed);
                self.health.resume(Problem::Processing);
                self.health.resume(Problem::Database);
                return Ok(lease);
            }
            Err(error) => error,
        };
        // A lost connection says something about the message only if the database is still up.
        error.is_connection_lost =
            error.is_connection_lost && has_claimed && self.database_answers().await;
        Err(error)
    }

    async fn database_answers(&self) -> bool {
        let answer = timeout(ANSWER_TIMEOUT, self.pool.execute("select")).await;
        matches!(answer, Ok(Ok(_)))
    }

    fn span(&self, system: &str, delivery: &Delivery) -> Span {
        let span = tracing::info_span!(
            parent: None,
            "process",
            otel.name = format!("process {}", delivery.topic),
            otel.kind = "consumer",
            otel.status_code = Empty,
            messaging.system = system,
            messaging.operation.name = "process",
            "messaging.operation.type" = "process",
            messaging.destination.name = delivery.topic,
            messaging.message.id = delivery.id,
            traceparent = delivery.header("traceparent"),
            inboxd.attempt = delivery.attempt,
            inboxd.duplicate = Empty,
            "error.type" = Empty,
        );
        if let Some(hook) = &self.span_hook {
            // A panic in the user's tracing hook must not fail the message, so it is ignored.
            let _ = catch_unwind(AssertUnwindSafe(|| hook(&span, delivery)));
        }
        span
    }
}

/// Turns a handler's panic, or the end of its time, into an error.
async fn contained(
    limit: Duration,
    handling: impl Future<Output = Result<(), BoxError>>,
) -> Result<(), BoxError> {
    match timeout(limit, AssertUnwindSafe(handling).catch_unwind()).await {
        Ok(result) => result.map_err(panic_error)?,
        Err(_) => Err("it took too long".into()),
    }
}

/// Bounds the wait for the database, whose connection may have gone silent.
pub(super) async fn in_time<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let silent = |_| Error::new(ErrorKind::Unavailable, "it did not answer in time");
    timeout(limit, work).await.map_err(silent)?
}

pub(super) fn panic_error(panic: Box<dyn Any + Send>) -> BoxError {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("panic: {}", text.unwrap_or_default()).into()
}
