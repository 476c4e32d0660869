//! Fetches JetStream messages in a background task, and tracks each until it is acknowledged.
//! async-nats's own stream hides buffered messages, so they could not be kept alive or returned.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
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
use futures_util::StreamExt;
use tokio::{
    sync::{Notify, mpsc},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{Demand, Fetched};
use crate::consumer::{BoxError, lock};

/// How long a pull request waits at the NATS server for messages. It also delays a shutdown.
const PULL_EXPIRES: Duration = Duration::from_secs(1);

/// The NATS connection counts as lost if a pull request gets no answer for this long.
const PULL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for acks to free prefetch space, before pulling a smaller batch than usual.
const ROOM_TIMEOUT: Duration = Duration::from_millis(20);

/// The most bytes in the answer to one pull request, unless the server allows larger messages. The
/// server disconnects a client for which 64 MiB are pending.
const PULL_BYTES: usize = 8 << 20;

pub(super) struct Puller {
    pub(super) outstanding: Arc<Outstanding>,
    messages: mpsc::UnboundedReceiver<Result<Fetched, BoxError>>,
    task: AbortOnDropHandle<()>,
}

/// The JetStream messages that were fetched but are not acknowledged yet.
pub(super) struct Outstanding {
    client: Client,
    /// The subject for each message's ack, and its size, by its consumer sequence number.
    replies: Mutex<BTreeMap<u64, (Subject, usize)>>,
    bytes: AtomicUsize,
    has_room: Notify,
    demand: Demand,
    pub(super) revoked: CancellationToken,
}

struct Task {
    context: jetstream::Context,
    consumer: PullConsumer,
    reply_subject: Subject,
    subscriber: Subscriber,
    outstanding: Arc<Outstanding>,
    messages: mpsc::UnboundedSender<Result<Fetched, BoxError>>,
    latest_number: u64,
    /// How often the client had connected at the start. It reconnects without reporting an error.
    connects: u64,
}

impl Puller {
    pub(super) async fn start(
        context: jetstream::Context,
        consumer: PullConsumer,
        demand: Demand,
    ) -> Result<Self, BoxError> {
        let client = context.client();
        let connects = client.statistics().connects.load(Ordering::Relaxed);
        let reply_subject = Subject::from(client.new_inbox());
        let subscriber = client.subscribe(reply_subject.clone()).await?;
        let outstanding = Arc::new(Outstanding {
            client,
            replies: Mutex::default(),
            has_room: Notify::new(),
            bytes: AtomicUsize::new(0),
            demand,
            revoked: CancellationToken::new(),
        });
        let (sender, messages) = mpsc::unbounded_channel();
        let task = Task {
            context,
            consumer,
            reply_subject,
            subscriber,
            outstanding: Arc::clone(&outstanding),
            messages: sender,
            latest_number: 0,
            connects,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(task.run()));
        Ok(Self {
            outstanding,
            messages,
            task,
        })
    }

    pub(super) async fn next(&mut self) -> Result<Fetched, BoxError> {
        self.messages.recv().await.ok_or("not connected")?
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

impl Outstanding {
    pub(super) async fn ack(&self, number: u64) -> Result<(), BoxError> {
        let (reply, size) = lock(&self.replies)
            .remove(&number)
            .ok_or("it is acknowledged already")?;
        self.bytes.fetch_sub(size, Ordering::Relaxed);
        if self.room() >= self.request_size() {
            self.has_room.notify_waiters();
        }
        Ok(self.client.publish(reply, AckKind::Ack.into()).await?)
    }

    fn room(&self) -> usize {
        if self.bytes.load(Ordering::Relaxed) >= self.demand.prefetch_bytes {
            return 0;
        }
        self.demand
            .prefetch
            .saturating_sub(lock(&self.replies).len())
    }

    fn request_size(&self) -> usize {
        self.demand.prefetch.div_ceil(4)
    }

    async fn reply_to_all(&self, kind: AckKind) {
        let replies: Vec<_> = lock(&self.replies).values().cloned().collect();
        for (reply, _) in replies {
            let _ = self.client.publish(reply, kind.into()).await;
        }
    }
}

impl Task {
    async fn run(mut self) {
        let outstanding = Arc::clone(&self.outstanding);
        let ack_wait = self.consumer.cached_info().config.ack_wait;
        let keep_alive = async {
            loop {
                sleep(ack_wait / 3).await;
                outstanding.reply_to_all(AckKind::Progress).await;
            }
        };
        let fetch = async {
            while !outstanding.revoked.is_cancelled() {
                if let Err(error) = self.request().await {
                    let _ = self.messages.send(Err(error));
                    outstanding.revoked.cancel();
                }
            }
        };
        tokio::select! {
            () = fetch => {}
            () = keep_alive => {}
        }
    }

    /// Sends one pull request, if the prefetch limit allows it, and receives its messages.
    async fn request(&mut self) -> Result<(), BoxError> {
        let outstanding = &self.outstanding;
        let client = &outstanding.client;
        let connects = client.statistics().connects.load(Ordering::Relaxed);
        if client.connection_state() != State::Connected || connects != self.connects {
            return Err("the connection is lost".into());
        }
        if outstanding.room() < outstanding.request_size() {
            let _ = timeout(ROOM_TIMEOUT, outstanding.has_room.notified()).await;
        }
        let config = &self.consumer.cached_info().config;
        let mut batch = outstanding.room().min(outstanding.request_size());
        if let Ok(limit @ 1..) = usize::try_from(config.max_batch) {
            batch = batch.min(limit);
        }
        if batch == 0 {
            return Ok(());
        }
        let expires = Some(match config.max_expires {
            Duration::ZERO => PULL_EXPIRES,
            limit => PULL_EXPIRES.min(limit),
        });
        let mut max_bytes = PULL_BYTES.max(2 * client.server_info().max_payload);
        if let Ok(limit @ 1..) = usize::try_from(config.max_bytes) {
            max_bytes = max_bytes.min(limit);
        }
        let request = BatchConfig {
            max_bytes,
            batch,
            expires,
            ..BatchConfig::default()
        };
        self.consumer
            .request_batch(request, self.reply_subject.clone())
            .await?;
        let mut received = 0;
        while received < batch {
            let answer = timeout(PULL_TIMEOUT, self.subscriber.next()).await;
            let message = answer.ok().flatten().ok_or("the server does not answer")?;
            match (message.status, message.description.as_deref()) {
                _ if message.reply.is_some() => {
                    self.receive(message)?;
                    received += 1;
                }
                (Some(StatusCode::TIMEOUT | StatusCode::NOT_FOUND), _) => break,
                (_, Some("Message Size Exceeds MaxBytes")) if received > 0 => break,
                // Since NATS 2.10, this follows the last message of the previous request.
                (_, Some("Batch Completed")) => {}
                (_, reason) => {
                    let reason = reason.unwrap_or("no responders");
                    return Err(format!("the server has ended a request: {reason}").into());
                }
            }
        }
        Ok(())
    }

    fn receive(&mut self, message: async_nats::Message) -> Result<(), BoxError> {
        let context = self.context.clone();
        let message = jetstream::Message { message, context };
        let info = message.info()?;
        let (number, is_redelivery) = (info.consumer_sequence, info.delivered > 1);
        let (sequence, time) = (info.stream_sequence, info.published);
        let message = message.message;
        if std::mem::replace(&mut self.latest_number, number) >= number {
            return Err("the consumer was reset or created again".into());
        }
        let size = message.payload.len();
        self.outstanding.bytes.fetch_add(size, Ordering::Relaxed);
        lock(&self.outstanding.replies).extend(message.reply.map(|reply| (number, (reply, size))));
        let message = StreamMessage {
            subject: message.subject,
            headers: message.headers.unwrap_or_default(),
            payload: message.payload,
            sequence,
            time,
        };
        let _ = self.messages.send(Ok(Fetched {
            message,
            number: Some(number),
            is_redelivery,
        }));
        Ok(())
    }
}
