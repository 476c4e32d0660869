//! Asks RabbitMQ why no message arrives, although the subscription is open.

use std::sync::Weak;

use lapin::{Channel, ErrorKind, options::BasicQosOptions};
use tokio::time::timeout;

use super::{
    ACCESS_REFUSED,
    link::{self, Link},
};
use crate::consumer::broker::receiving::stalls::{Answer, QUESTION_TIMEOUT, Question};

pub(super) struct QueueQuestion {
    link: Weak<Link>,
    /// A refusal closes its channel, so this is not the one that consumes.
    channel: Option<Channel>,
    may_inspect_queue: bool,
}

impl QueueQuestion {
    pub(super) fn new(link: Weak<Link>) -> Self {
        Self {
            link,
            channel: None,
            may_inspect_queue: true,
        }
    }

    async fn inspect(&mut self, link: &Link) -> lapin::Result<Answer> {
        let channel = match self.channel.take() {
            Some(channel) if channel.status().connected() => channel,
            Some(_) | None => link.connection.create_channel().await?,
        };
        let channel = self.channel.insert(channel);
        if !self.may_inspect_queue {
            // This needs no permission, and still reveals a silent connection.
            channel.basic_qos(1, BasicQosOptions::default()).await?;
            return Ok(Answer::Sound);
        }

        // We are a consumer, or the standby of one. Only a queue that does not answer counts none.
        let queue = &link.address.queue;
        if link::count_consumers(channel, queue).await? > 0 {
            return Ok(Answer::Sound);
        }
        Ok(Answer::Stalled(format!(
            "the RabbitMQ queue {queue:?} has no leader, or its leader does not respond; check \
             with `rabbitmq-queues quorum_status` that most of its nodes are running"
        )))
    }
}

impl Question for QueueQuestion {
    async fn ask(&mut self) -> Answer {
        let Some(link) = self.link.upgrade() else {
            return Answer::Unknown;
        };
        match timeout(QUESTION_TIMEOUT, self.inspect(&link)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => {
                // Each further refusal would be an error in the broker's log, and in ours.
                if let ErrorKind::ProtocolError(refusal) = error.kind()
                    && refusal.get_id() == ACCESS_REFUSED
                {
                    self.may_inspect_queue = false;
                }
                Answer::Unknown
            }
            Err(_) => Answer::Stalled(
                "RabbitMQ does not respond on the consumer's connection; check the broker and the \
                 network. If the broker's heartbeats are missing too, the consumer will reconnect"
                    .to_owned(),
            ),
        }
    }
}
