//! Calls the user's handler, either for each message or once for the whole batch. A call never gets
//! a duplicate or an empty list, and its panic or timeout becomes an ordinary error.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::{queue::Held, span::Spans};
use crate::consumer::{
    BoxError, Error, HandlerTransaction,
    broker::{
        delivery::Delivery,
        panics,
        settings::{HandlerKind, Settings},
        timeouts,
    },
    transaction::SharedConnection,
};

/// Calls the handler for the new messages of one transaction.
pub(super) struct Handlers<'a> {
    kind: HandlerKind,
    /// The place of each message in the order of arrival.
    numbers: Vec<u64>,
    spans: &'a mut Spans,
    pub(super) started_at: Instant,
    /// The time that all handlers have together.
    limit: Duration,
    /// Whether the insert into the inbox has succeeded.
    pub(super) has_claimed: bool,
    /// The indexes of the messages of the call that is running. They stay if that call fails.
    pub(super) running: Vec<usize>,
}

impl<'a> Handlers<'a> {
    /// Starts the time limit.
    pub(super) fn new<R>(settings: &Settings, batch: &[Held<R>], spans: &'a mut Spans) -> Self {
        Self {
            kind: settings.handler_kind,
            numbers: batch.iter().map(|held| held.number).collect(),
            spans,
            started_at: Instant::now(),
            limit: settings.timeout,
            has_claimed: false,
            running: Vec::new(),
        }
    }

    pub(super) fn is_out_of_time(&self) -> bool {
        self.started_at.elapsed() >= self.limit
    }

    /// Runs the handler for the new messages, and returns their number. `new_indexes` is in
    /// ascending order.
    pub(super) async fn run<F>(
        &mut self,
        connection: SharedConnection,
        deliveries: Vec<Delivery>,
        mut new_indexes: Vec<usize>,
        handler: impl FnOnce(HandlerTransaction, Vec<Delivery>) -> F + Clone,
    ) -> Result<usize, Error>
    where
        F: Future<Output = Result<(), BoxError>>,
    {
        // If the claim has used up the time, the handler must not be blamed for that.
        if !new_indexes.is_empty() && self.is_out_of_time() {
            return Err(timeouts::database_timeout_error(self.limit));
        }
        self.has_claimed = true;
        self.spans.record_duplicates(&new_indexes);

        let call_size = match self.kind {
            HandlerKind::PerMessage => 1,
            HandlerKind::PerBatch => {
                // The queue has grouped the messages by their ordering key.
                new_indexes.sort_by_key(|index| self.numbers[*index]);
                deliveries.len()
            }
        };
        let mut unhandled: Vec<_> = deliveries.into_iter().map(Some).collect();
        for indexes in new_indexes.chunks(call_size) {
            // A failure here belongs to the previous call. The commit checks the last one.
            if !self.running.is_empty() {
                connection.check_transaction().await?;
            }
            indexes.clone_into(&mut self.running);
            let deliveries: Vec<_> = indexes
                .iter()
                .filter_map(|index| unhandled[*index].take())
                .collect();
            let span = self.spans.begin_call(indexes, &deliveries);
            let handler = handler.clone();
            let limit = self.limit;
            let time_left = limit.saturating_sub(self.started_at.elapsed());
            connection
                .run_handler(move |transaction| {
                    // The call is inside the future, so that its panic is caught too.
                    let handling = async move { handler(transaction, deliveries).await };
                    catch_panic_or_timeout(time_left, limit, handling)
                })
                .instrument(span)
                .await?;
        }

        self.running.clear();
        Ok(new_indexes.len())
    }
}

/// Turns a handler's panic, or the end of its time, into an error.
async fn catch_panic_or_timeout(
    time_left: Duration,
    limit: Duration,
    handling: impl Future<Output = Result<(), BoxError>>,
) -> Result<(), BoxError> {
    match timeout(time_left, panics::catch_async(handling)).await {
        Ok(result) => result.flatten(),
        Err(_) => Err(timeouts::TimeLimitExceeded(limit).into()),
    }
}
