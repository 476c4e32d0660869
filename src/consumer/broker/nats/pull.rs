//! Fetches JetStream messages in a background task, and tracks each until it is acknowledged.
//! async-nats's own stream hides buffered messages, so they could not be kept alive or returned.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_nats::{
    Client, StatusCode, Subject, Subscriber,
    connection::State,
    jetstream::{
        self, AckKind,
        consumer::{PullConsumer, pull::BatchConfig},
        message::StreamMessage,
    },
};
use futures_util::{FutureExt, StreamExt};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::outstanding::Outstanding;
use crate::consumer::{BoxError, broker::source::Demand, lock};

/// How long a pull request waits at the NATS server for messages. It also delays a shutdown.
const PULL_EXPIRES: Duration = Duration::from_secs(1);

/// The NATS connection counts as lost if a pull request gets no answer for this long.
const PULL_TIMEOUT: Duration = Duration::from_secs(3);

/// The most bytes in the answer to one pull request, unless the server allows larger messages. The
/// server disconnects a client for which 64 MiB are pending.
const PULL_BYTES: usize = 8 * 1024 * 1024;

/// With three signs of progress in each `ack_wait`, one may be lost without a redelivery.
const KEEP_ALIVES_PER_ACK_WAIT: u32 = 3;

pub(super) struct Fetched {
    pub(super) message: StreamMessage,
    /// The server's number for this delivery. `None` for a message read directly from the stream.
    pub(super) consumer_sequence: Option<u64>,
    pub(super) is_redelivery: bool,
}

/// The handle of the background task. Dropping it ends the task.
pub(super) struct Puller {
    pub(super) outstanding: Arc<Outstanding>,
    messages: mpsc::UnboundedReceiver<Result<Fetched, BoxError>>,
    /// Cancelled once the server has accepted a pull request.
    accepted: CancellationToken,
    task: AbortOnDropHandle<()>,
}

impl Puller {
    /// Subscribes to a new reply subject, and starts the task that pulls messages to it.
    pub(super) async fn start(
        context: jetstream::Context,
        consumer: PullConsumer,
        demand: Demand,
    ) -> Result<Self, BoxError> {
        let client = context.client();
        let connects_at_start = count_connects(&client);
        let reply_subject = Subject::from(client.new_inbox());
        let subscriber = client.subscribe(reply_subject.clone()).await?;

        let outstanding = Arc::new(Outstanding::new(client, demand));
        let (sender, messages) = mpsc::unbounded_channel();
        let task = Task {
            context,
            consumer,
            reply_subject,
            subscriber,
            outstanding: Arc::clone(&outstanding),
            messages: sender,
            accepted: CancellationToken::new(),
            latest_consumer_sequence: 0,
            connects_at_start,
        };
        Ok(Self {
            outstanding,
            messages,
            accepted: task.accepted.clone(),
            task: AbortOnDropHandle::new(tokio::spawn(task.run())),
        })
    }

    /// Waits until the server has accepted a pull request. Fails if it refuses the first one.
    pub(super) async fn wait_until_accepted(&mut self) -> Result<(), BoxError> {
        let revoked = &self.outstanding.revoked;
        match revoked.run_until_cancelled(self.accepted.cancelled()).await {
            Some(()) => Ok(()),
            None => self.next().await.map(drop),
        }
    }

    /// Waits for the next message. Fails with the error that has ended the task, if there was one.
    pub(super) async fn next(&mut self) -> Result<Fetched, BoxError> {
        let next = self.messages.recv().await;
        next.ok_or("the subscription to the JetStream consumer has ended")?
    }

    /// Naks all unacknowledged messages. If that fails, NATS redelivers them after `ack_wait`.
    pub(super) async fn hand_back(self) {
        self.outstanding.revoked.cancel();
        // Let the open pull request end first, or it would fetch the returned messages again.
        let _ = self.task.await;
        self.outstanding.reply_to_all(AckKind::Nak(None)).await;
        let _ = self.outstanding.client.flush().await;
    }
}

/// The background task.
struct Task {
    context: jetstream::Context,
    consumer: PullConsumer,
    reply_subject: Subject,
    subscriber: Subscriber,
    outstanding: Arc<Outstanding>,
    messages: mpsc::UnboundedSender<Result<Fetched, BoxError>>,
    accepted: CancellationToken,
    /// The consumer sequence number of the last message.
    latest_consumer_sequence: u64,
    /// How often the client had connected at the start. It reconnects without reporting an error.
    connects_at_start: u64,
}

impl Task {
    /// Pulls messages, and keeps them alive at the server for as long as the pulling lasts.
    async fn run(mut self) {
        let outstanding = Arc::clone(&self.outstanding);
        let ack_wait = self.consumer.cached_info().config.ack_wait;
        tokio::select! {
            () = self.pull_until_revoked() => {}
            () = keep_alive(&outstanding, ack_wait) => {}
        }
    }

    /// Pulls messages until they are handed back. An error is passed on, and revokes them.
    async fn pull_until_revoked(&mut self) {
        while !self.outstanding.revoked.is_cancelled() {
            if let Err(error) = self.pull_batch().await {
                let _ = self.messages.send(Err(error));
                self.outstanding.revoked.cancel();
            }
        }
    }

    /// Sends one pull request, if the prefetch limit allows it, and receives its messages.
    async fn pull_batch(&mut self) -> Result<(), BoxError> {
        let client = &self.outstanding.client;
        // The client reconnects silently, and deliveries may have been lost in between.
        let has_reconnected = count_connects(client) != self.connects_at_start;
        if has_reconnected || client.connection_state() != State::Connected {
            return Err("the connection to the NATS server was lost".into());
        }

        let room = self.outstanding.wait_for_room().await;
        if room == 0 {
            // A dead client cannot acknowledge, so there would never be room for a request again.
            if has_died(client) {
                return Err("the NATS client has stopped working or was closed".into());
            }
            return Ok(());
        }

        let request = self.build_request(room);
        let requested = request.batch;
        self.consumer
            .request_batch(request, self.reply_subject.clone())
            .await?;
        self.receive_up_to(requested).await
    }

    /// Builds a pull request that respects the limits of the JetStream consumer.
    fn build_request(&self, messages: usize) -> BatchConfig {
        let config = &self.consumer.cached_info().config;
        let max_payload = self.outstanding.client.server_info().max_payload;
        // The server counts the subject and the reply too, so leave room beyond the payload.
        let bytes = PULL_BYTES.max(2 * max_payload);
        let expires = match config.max_expires {
            // Zero means that the consumer sets no limit.
            Duration::ZERO => PULL_EXPIRES,
            limit => PULL_EXPIRES.min(limit),
        };
        BatchConfig {
            batch: messages.min(limit_or_max(config.max_batch)),
            max_bytes: bytes.min(limit_or_max(config.max_bytes)),
            expires: Some(expires),
            ..BatchConfig::default()
        }
    }

    /// Receives the answers to one pull request, until it is complete or the server ends it.
    async fn receive_up_to(&mut self, requested: usize) -> Result<(), BoxError> {
        let mut received = 0;
        while received < requested {
            let Ok(Some(message)) = timeout(PULL_TIMEOUT, self.subscriber.next()).await else {
                let reason = format!(
                    "the NATS server did not respond to a pull request within {PULL_TIMEOUT:?}"
                );
                return Err(reason.into());
            };
            if let Some(reply) = message.reply.clone() {
                if received == 0 {
                    self.accepted.cancel();
                    *lock(&self.outstanding.unconfirmed) = Some(reply.clone());
                }
                self.track_and_forward(message, reply)?;
                received += 1;
                continue;
            }

            // A message that cannot be acknowledged is the status of the request.
            if let Some(StatusCode::TIMEOUT | StatusCode::NOT_FOUND) = message.status {
                self.accepted.cancel();
                break;
            }
            // The status 503, "no responders", comes without a description.
            match message.description.as_deref().unwrap_or("no responders") {
                // The request is full. If even its first message is too large, that is an error.
                "Message Size Exceeds MaxBytes" if received > 0 => break,
                // Since NATS 2.10, this follows the last message of the previous request.
                "Batch Completed" => {}
                reason => {
                    return Err(format!("the NATS server ended a pull request: {reason}").into());
                }
            }
        }
        Ok(())
    }

    /// Tracks a message until its ack is sent to `reply`, and passes it on.
    fn track_and_forward(
        &mut self,
        message: async_nats::Message,
        reply: Subject,
    ) -> Result<(), BoxError> {
        let message = jetstream::Message {
            message,
            context: self.context.clone(),
        };
        let info = message.info()?;
        let consumer_sequence = info.consumer_sequence;
        // A consumer's sequence numbers only grow, even for redeliveries.
        if consumer_sequence <= self.latest_consumer_sequence {
            return Err("the JetStream consumer was reset or recreated".into());
        }
        self.latest_consumer_sequence = consumer_sequence;
        self.outstanding
            .add(consumer_sequence, reply, message.payload.len());

        let fetched = Fetched {
            consumer_sequence: Some(consumer_sequence),
            is_redelivery: info.delivered > 1,
            message: StreamMessage {
                sequence: info.stream_sequence,
                time: info.published,
                subject: message.message.subject,
                headers: message.message.headers.unwrap_or_default(),
                payload: message.message.payload,
            },
        };
        // If the receiver is gone, the message is handed back with the other outstanding ones.
        let _ = self.messages.send(Ok(fetched));
        Ok(())
    }
}

/// Whether the task of the client's connection has ended. The client then still reports that it is
/// connected, but refuses every command at once.
pub(super) fn has_died(client: &Client) -> bool {
    matches!(client.flush().now_or_never(), Some(Err(_)))
}

/// Reads a limit of a JetStream consumer, in which zero and negative numbers mean no limit.
pub(super) fn limit_or_max(limit: i64) -> usize {
    match usize::try_from(limit) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    }
}

/// Marks the messages as in progress, so that the server does not redeliver them. It never returns.
async fn keep_alive(outstanding: &Outstanding, ack_wait: Duration) {
    loop {
        sleep(ack_wait / KEEP_ALIVES_PER_ACK_WAIT).await;
        outstanding.reply_to_all(AckKind::Progress).await;
    }
}

/// Returns how often the client has connected so far. A change reveals a reconnect.
fn count_connects(client: &Client) -> u64 {
    client.statistics().connects.load(Ordering::Relaxed)
}
