//! Asks NATS about the stalls during which it still answers the pull requests.

use std::{collections::HashMap, sync::Arc};

use async_nats::jetstream::{Context, consumer::Info};
use serde::Deserialize;
use tokio::time::timeout;

use super::outstanding::Outstanding;
use crate::consumer::broker::receiving::stalls::{Answer, QUESTION_TIMEOUT, Question};

pub(super) struct ConsumerQuestion {
    pub(super) context: Context,
    /// The JetStream consumer, as it was when the source connected.
    pub(super) consumer: Info,
    pub(super) outstanding: Arc<Outstanding>,
}

/// async-nats has the field `paused` only with a feature that would change its types for our users.
#[derive(Deserialize)]
struct State {
    #[serde(default)]
    paused: bool,
    #[serde(flatten)]
    info: Info,
}

impl Question for ConsumerQuestion {
    async fn ask(&mut self, has_received: bool) -> Answer {
        if !has_received {
            match self.inspect_consumer().await {
                Answer::Sound => {}
                answer => return answer,
            }
        }

        // New messages keep arriving while acks are refused, until they fill `max_ack_pending`.
        if self.outstanding.do_acks_arrive().await {
            return Answer::Sound;
        }
        let (stream, name) = (&self.consumer.stream_name, &self.consumer.name);
        Answer::Stalled(format!(
            "NATS does not confirm this consumer's acknowledgements, so it delivers the same \
             messages again; allow the NATS user to publish to $JS.ACK.{stream}.{name}.> and \
             $JS.ACK.*.*.{stream}.{name}.>"
        ))
    }
}

impl ConsumerQuestion {
    /// Finds out whether the JetStream consumer can deliver messages.
    async fn inspect_consumer(&self) -> Answer {
        let (stream, name) = (&self.consumer.stream_name, &self.consumer.name);
        let subject = format!("CONSUMER.INFO.{stream}.{name}");
        let no_arguments = HashMap::<(), ()>::new();
        let request = self.context.request(subject, &no_arguments);
        let Ok(Ok(State { paused, info })) = timeout(QUESTION_TIMEOUT, request).await else {
            return Answer::Unknown;
        };

        // With a full prefetch, there is no pull request that the deletion could have ended.
        if info.created != self.consumer.created {
            self.outstanding.revoked.cancel();
            return Answer::Unknown;
        }
        if paused {
            return Answer::Stalled(format!(
                "the JetStream consumer {name:?} is paused; resume it with \
                 `nats consumer resume {stream} {name}`"
            ));
        }
        Answer::Sound
    }
}
