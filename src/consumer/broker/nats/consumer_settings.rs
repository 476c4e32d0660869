//! Refuses a JetStream consumer whose settings could lose messages.

use async_nats::jetstream::consumer::{AckPolicy, Config};

use crate::consumer::broker::source::SourceError;

pub(super) fn check(name: &str, config: &Config) -> Result<(), SourceError> {
    if let Some(fault) = find_fault(config) {
        let reason = format!("the JetStream consumer {name:?} {fault}");
        return Err(SourceError::permanent(reason));
    }
    // Somebody has chosen this limit, and it may be longer than any outage.
    if !config.inactive_threshold.is_zero() {
        tracing::warn!(
            "NATS deletes the JetStream consumer {name:?} if no process uses it for {:?}, and its \
             waiting messages can then be lost; remove its inactive_threshold",
            config.inactive_threshold
        );
    }
    Ok(())
}

fn find_fault(config: &Config) -> Option<String> {
    let fault = if config.ack_policy != AckPolicy::Explicit || config.deliver_subject.is_some() {
        "must be a pull consumer with the ack policy `explicit`".to_owned()
    } else if config.durable_name.is_none() {
        "is not durable, so NATS deletes it while your process is stopped, and its waiting \
         messages can be lost; create it with a durable_name"
            .to_owned()
    } else if config.headers_only {
        "has headers_only set, so messages would be acknowledged although the handler has not seen \
         their payloads; use a JetStream consumer without headers_only"
            .to_owned()
    } else if config.max_deliver > 0 {
        format!(
            "has max_deliver set to {}, which can lose messages. Each restart of your process \
             causes unacknowledged messages to be delivered again, and JetStream stops delivering \
             a message that has reached max_deliver. Remove max_deliver from the JetStream \
             consumer",
            config.max_deliver
        )
    } else {
        return None;
    };
    Some(fault)
}
