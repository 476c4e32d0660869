//! The spans of one attempt at a message or a batch, with the field names of OpenTelemetry.

use tracing::{Span, field::Empty};

use crate::consumer::{
    ErrorKind,
    broker::{
        delivery::Delivery,
        panics,
        settings::{HandlerKind, Settings, SpanHook},
    },
};

/// The spans of one attempt. A span for each message costs a fifth of the consumer's CPU time. With
/// a batch handler, a message therefore gets one only if there is a span hook, or if it is alone.
pub(super) struct Spans {
    /// The name of the broker.
    system: &'static str,
    /// The span of each message. It is empty if the messages need none.
    of_messages: Vec<Span>,
    /// The span of the handler's call, unless that is among those of the messages.
    of_call: Span,
}

impl Spans {
    pub(super) fn new(settings: &Settings, system: &'static str, batch: &[Delivery]) -> Self {
        let hook = settings.span_hook.as_deref();
        let has_batch_handler = matches!(settings.handler_kind, HandlerKind::PerBatch);
        let of_messages = if has_batch_handler && hook.is_none() && batch.len() > 1 {
            Vec::new()
        } else {
            batch
                .iter()
                .map(|delivery| for_message(system, delivery, hook))
                .collect()
        };
        Self {
            system,
            of_messages,
            of_call: Span::none(),
        }
    }

    /// The span in which the handler runs for these messages, which have these indexes in the
    /// batch. Several can belong to different traces, so they get a new span with a link to each.
    pub(super) fn begin_call(&mut self, indexes: &[usize], deliveries: &[Delivery]) -> Span {
        if let [index] = indexes
            && let Some(span) = self.of_messages.get(*index)
        {
            return span.clone();
        }

        self.of_call = match deliveries {
            [delivery] => for_message(self.system, delivery, None),
            _ => for_batch(self.system, deliveries.len()),
        };
        for span in indexes
            .iter()
            .filter_map(|index| self.of_messages.get(*index))
        {
            self.of_call.follows_from(span);
        }
        self.of_call.clone()
    }

    /// Records in the span of each message whether it is a duplicate. `new_indexes` has the indexes
    /// of the other messages, in ascending order.
    pub(super) fn record_duplicates(&self, new_indexes: &[usize]) {
        for (index, span) in self.of_messages.iter().enumerate() {
            let is_duplicate = new_indexes.binary_search(&index).is_err();
            span.record("inboxd.duplicate", is_duplicate);
        }
    }

    pub(super) fn record_failure(&self, kind: ErrorKind) {
        for span in self.of_messages.iter().chain([&self.of_call]) {
            span.record("error.type", kind.label());
            span.record("otel.status_code", "error");
        }
    }

    /// The span in which a failure is logged. `culprit` is the index of the message at fault.
    pub(super) fn of_failure(&self, culprit: Option<usize>) -> &Span {
        match (&self.of_messages[..], culprit) {
            ([only], _) => only,
            (all, Some(index)) => all.get(index).unwrap_or(&self.of_call),
            (_, None) => &self.of_call,
        }
    }
}

/// Creates the span of a message, and passes it to the user's hook.
fn for_message(system: &str, delivery: &Delivery, hook: Option<&SpanHook>) -> Span {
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
        messaging.message.id = delivery.id.as_str(),
        traceparent = delivery.header("traceparent"),
        inboxd.attempt = delivery.attempt,
        inboxd.duplicate = Empty,
        "error.type" = Empty,
    );
    if let Some(hook) = hook {
        // A panic in the user's tracing hook must not fail the message, so it is ignored.
        let _ = panics::catch(|| hook(&span, delivery));
    }
    span
}

fn for_batch(system: &str, messages: usize) -> Span {
    tracing::info_span!(
        parent: None,
        "process",
        otel.kind = "consumer",
        otel.status_code = Empty,
        messaging.system = system,
        messaging.operation.name = "process",
        "messaging.operation.type" = "process",
        messaging.batch.message_count = messages,
        "error.type" = Empty,
    )
}
