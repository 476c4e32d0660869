//! Calls the user's handler, either for each message or once for the whole batch. A call never gets
//! a duplicate or an empty list, and its panic or timeout becomes an ordinary error.

use tracing::Instrument;

use super::{queue::Held, span::Spans};
use crate::consumer::{
    BoxError, Error, HandlerTransaction,
    broker::{
        delivery::Delivery,
        panics,
        settings::{HandlerKind, Settings},
    },
    time_limit::TimeLimit,
    transaction::SharedConnection,
};

/// Calls the handler for the new messages of one transaction.
pub(super) struct Handlers<'a> {
    kind: HandlerKind,
    /// The place of each message in the order of arrival.
    numbers: Vec<u64>,
    spans: &'a mut Spans,
    pub(super) limit: TimeLimit,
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
            limit: TimeLimit::start(settings.inbox.timeout),
            has_claimed: false,
            running: Vec::new(),
        }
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
        if !new_indexes.is_empty() {
            self.limit.check_after_claim()?;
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
            let mut deliveries = Vec::with_capacity(indexes.len());
            deliveries.extend(indexes.iter().filter_map(|index| unhandled[*index].take()));
            let span = self.spans.begin_call(indexes, &deliveries);
            let handler = handler.clone();
            connection
                .run_handler(self.limit, move |transaction| async move {
                    // The call is inside the future, so that its panic is caught too.
                    let handling = async move { handler(transaction, deliveries).await };
                    panics::catch_async(handling).await.flatten()
                })
                .instrument(span)
                .await?;
        }

        self.running.clear();
        Ok(new_indexes.len())
    }
}
