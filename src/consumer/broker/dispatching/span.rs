//! The spans of one attempt at a message or a batch, with the field names of OpenTelemetry.

use tracing::{Span, field::Empty};

use crate::consumer::{
    ErrorKind,
    broker::{delivery::Delivery, panics, settings::SpanHook},
};

/// Creates the span, and passes it to the user's hook. `system` is the name of the broker.
pub(crate) fn for_attempt(system: &str, delivery: &Delivery, hook: Option<&SpanHook>) -> Span {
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

/// The span in which the handler runs for the messages with these indexes. A single message uses
/// its own. Several can belong to different traces, so they get a new span with a link to each.
pub(crate) fn for_call(system: &str, spans: &[Span], indexes: &[usize]) -> Span {
    if let [index] = indexes {
        return spans[*index].clone();
    }

    let span = tracing::info_span!(
        parent: None,
        "process",
        otel.kind = "consumer",
        messaging.system = system,
        messaging.operation.name = "process",
        "messaging.operation.type" = "process",
        messaging.batch.message_count = indexes.len(),
    );
    for index in indexes {
        span.follows_from(&spans[*index]);
    }
    span
}

/// Records in each span of a batch whether its message is a duplicate. `new_indexes` has the
/// indexes of the other messages, in ascending order.
pub(crate) fn record_duplicates(spans: &[Span], new_indexes: &[usize]) {
    for (index, span) in spans.iter().enumerate() {
        let is_duplicate = new_indexes.binary_search(&index).is_err();
        span.record("inboxd.duplicate", is_duplicate);
    }
}

pub(crate) fn record_failure(spans: &[Span], kind: ErrorKind) {
    for span in spans {
        span.record("error.type", kind.label());
        span.record("otel.status_code", "error");
    }
}
