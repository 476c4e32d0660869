//! Asks RabbitMQ why no message arrives, although the subscription is open.

use std::sync::{Weak, atomic::Ordering};

use tokio::time::timeout;

use super::{backlog::Backlog, link::Link};
use crate::consumer::broker::receiving::stalls::{Answer, QUESTION_TIMEOUT, Question};

pub(super) struct QueueQuestion {
    link: Weak<Link>,
    backlog: Backlog,
}

impl QueueQuestion {
    pub(super) fn new(link: Weak<Link>) -> Self {
        Self {
            link,
            backlog: Backlog::default(),
        }
    }

    async fn inspect(&mut self, link: &Link, has_room: bool) -> lapin::Result<Answer> {
        let Some(state) = link.inspect_queue().await? else {
            return Ok(Answer::Sound);
        };
        let (queue, ready) = (&link.address.queue, state.message_count());

        // We are a consumer, or the standby of one. Only a queue that does not answer counts none.
        let cause = if state.consumer_count() == 0 {
            "has no leader, or its leader does not respond".to_owned()
        } else if has_room && self.backlog.record_unserved(ready) {
            format!(
                "has {ready} messages ready but delivers none, so it may have lost its majority"
            )
        } else {
            return Ok(Answer::Sound);
        };
        Ok(Answer::Stalled(format!(
            "the RabbitMQ queue {queue:?} {cause}; check with `rabbitmq-queues quorum_status` that \
             most of its nodes are running"
        )))
    }
}

impl Question for QueueQuestion {
    async fn ask(&mut self, has_received: bool) -> Answer {
        let Some(link) = self.link.upgrade() else {
            return Answer::Unknown;
        };
        let has_room = link.has_waited_in_vain.swap(false, Ordering::Relaxed);
        if has_received {
            self.backlog = Backlog::Moving;
            return Answer::Sound;
        }

        match timeout(QUESTION_TIMEOUT, self.inspect(&link, has_room)).await {
            Ok(Ok(answer)) => answer,
            // The channel is closed, which the subscription reports itself.
            Ok(Err(_)) => Answer::Unknown,
            Err(_) => Answer::Stalled(
                "RabbitMQ does not respond on the consumer's connection; check the broker and the \
                 network. If the broker's heartbeats are missing too, the consumer will reconnect"
                    .to_owned(),
            ),
        }
    }
}
