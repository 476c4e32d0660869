//! One attempt to process a batch in a transaction, or to dead-letter a message. A message is
//! "settled", and may be acknowledged, only once the commit or the dead letter is confirmed.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use sqlx::Executor;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span, field::Empty};

use super::{ANSWER_TIMEOUT, Consumer, Delivery, Receipt, Source, queue::Held, retry::Failed};
use crate::consumer::{
    BoxError, Claim, Error, ErrorKind, HandlerTransaction, cause, metrics,
    transaction::{Aborted, Lease},
};

/// The pause after a database failure, so that waiting messages do not flood it with connections.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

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
            return if self.store_dead_letter(held, error).await {
                Ending::Settled(None)
            } else {
                Ending::Again
            };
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
        let result = match lease {
            Ok(lease) => self.transact(lease, batch, &spans, handler).await,
            Err(error) => Err(error.into()),
        };
        let failed = match result {
            Ok(lease) => return Ending::Settled(Some(lease)),
            Err(failed) => failed,
        };
        let kind = failed.error.kind();
        for span in &spans {
            span.record("error.type", kind.label());
            span.record("otel.status_code", "error");
        }
        if self.is_fatal(&failed.error) {
            return Ending::Fatal(failed.error);
        }
        spans[failed.culprit.unwrap_or(0)].in_scope(|| self.plan_retry(batch, failed));
        if matches!(kind, ErrorKind::Unavailable | ErrorKind::Unusable) {
            sleep(RECONNECT_PAUSE).await;
        }
        Ending::Again
    }

    /// Whether the error means that the settings are wrong, so the consumer must stop. A not-null
    /// violation does not if `with_columns` is used, as only this message may lack the value.
    fn is_fatal(&self, error: &Error) -> bool {
        let may_be_alone = self.set_columns.is_some() && cause::is_null_in_required_column(error);
        error.kind() == ErrorKind::Misconfigured && !may_be_alone
    }

    pub(super) async fn begin(&self) -> Result<Lease, Error> {
        let limit = self
            .pool
            .options()
            .get_acquire_timeout()
            .saturating_add(ANSWER_TIMEOUT);
        let lease = timeout(limit, Lease::begin(&self.inbox, &self.pool)).await;
        lease.unwrap_or_else(|_| Err(no_answer()))
    }

    /// Inserts the batch into the inbox, runs the handler for each new message, and commits.
    async fn transact<R: Receipt, F: Future<Output = Result<(), BoxError>>>(
        &self,
        mut lease: Lease,
        batch: &[Held<R>],
        spans: &[Span],
        handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
    ) -> Result<Lease, Failed> {
        let messages: Result<Vec<_>, _> = batch.iter().map(|held| held.message.clone()).collect();
        let (start, mut is_claimed, mut handling) = (Instant::now(), false, None);
        let work = async {
            let (messages, handler) = (messages?, handler);
            let claims = self.inbox.claim_on(&mut *lease.lend()?, &messages).await?;
            is_claimed = true;
            for (index, span) in spans.iter().enumerate() {
                span.record("inboxd.duplicate", claims[index] == Claim::Duplicate);
                if claims[index] == Claim::New {
                    handling = Some(index);
                    let (transaction, delivery) = (lease.lend()?, batch[index].delivery.clone());
                    let handling = span.in_scope(|| handler.clone()(transaction, delivery));
                    handling
                        .instrument(span.clone())
                        .await
                        .map_err(Error::from_handler)?;
                }
            }
            handling = None;
            lease.commit().await?;
            metrics::committed(&self.inbox, &claims, start);
            Ok(())
        };
        let error = match timeout(self.timeout, AssertUnwindSafe(work).catch_unwind()).await {
            Ok(Ok(Ok(()))) => return Ok(lease),
            Ok(Ok(Err(error))) => error,
            Ok(Err(panic)) => Error::from_handler(panic_error(panic)),
            // Blame the handler for the timeout, unless `abort` below finds the connection dead.
            Err(_) if handling.is_some() => Error::from_handler("it took too long".into()),
            Err(_) => return Err(no_answer().into()),
        };
        let Aborted { error, is_lost } = lease.abort(error).await;
        let is_disconnect = is_lost && is_claimed && self.database_answers().await;
        Err(Failed {
            error,
            culprit: handling,
            is_disconnect,
        })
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

pub(super) fn no_answer() -> Error {
    Error::caused_by(ErrorKind::Unavailable, "it did not answer in time")
}

pub(super) fn panic_error(panic: Box<dyn Any + Send>) -> BoxError {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("panic: {}", text.unwrap_or_default()).into()
}
