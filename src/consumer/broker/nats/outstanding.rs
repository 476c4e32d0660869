//! The JetStream messages that were fetched but are not acknowledged yet. They count towards the
//! prefetch, are kept alive at the server, and are handed back at the end.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_nats::{Client, Subject, jetstream::AckKind};
use tokio::{sync::Notify, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::consumer::{
    BoxError,
    broker::{receiving::stalls::QUESTION_TIMEOUT, source::Demand},
    lock,
};

/// How long to wait for acks to free prefetch space, before pulling a smaller batch than usual.
const ROOM_TIMEOUT: Duration = Duration::from_millis(20);

/// A pull request asks for a part of the prefetch, so that fetching and processing overlap.
const REQUESTS_PER_PREFETCH: usize = 4;

pub(super) struct Outstanding {
    pub(super) client: Client,
    /// Cancelled once these messages belong to the server again.
    pub(super) revoked: CancellationToken,
    /// The messages by their consumer sequence number.
    messages: Mutex<BTreeMap<u64, Unacknowledged>>,
    /// The ack subject of a recent message, until the server has confirmed something sent to it.
    pub(super) unconfirmed: Mutex<Option<Subject>>,
    bytes: AtomicUsize,
    has_room: Notify,
    demand: Demand,
}

struct Unacknowledged {
    /// The subject to which the ack is sent.
    reply: Subject,
    bytes: usize,
}

impl Outstanding {
    pub(super) fn new(client: Client, demand: Demand) -> Self {
        Self {
            client,
            revoked: CancellationToken::new(),
            messages: Mutex::default(),
            unconfirmed: Mutex::default(),
            bytes: AtomicUsize::new(0),
            has_room: Notify::new(),
            demand,
        }
    }

    /// Tracks a fetched message until its ack is sent to `reply`.
    pub(super) fn add(&self, consumer_sequence: u64, reply: Subject, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        lock(&self.messages).insert(consumer_sequence, Unacknowledged { reply, bytes });
    }

    /// Stops tracking a message, and sends its ack without waiting for a confirmation.
    pub(super) async fn ack(&self, consumer_sequence: u64) -> Result<(), BoxError> {
        // An ack names only a sequence number, which a recreated stream gives to another message.
        if self.revoked.is_cancelled() {
            return Err("the subscription that delivered the message has ended".into());
        }
        let Some(message) = lock(&self.messages).remove(&consumer_sequence) else {
            return Err("the message has already been acknowledged".into());
        };
        self.bytes.fetch_sub(message.bytes, Ordering::Relaxed);
        // Wake the puller only once a full request fits, so that it does not pull one at a time.
        if self.room() >= self.usual_request_size() {
            self.has_room.notify_waiters();
        }

        self.client
            .publish(message.reply, AckKind::Ack.into())
            .await?;
        Ok(())
    }

    /// Whether the server receives our acks. It drops those that the user may not publish.
    ///
    /// The test is a sign of progress, which removes no message. It is not repeated after a
    /// success, because it could keep a message whose ack was lost from being redelivered.
    pub(super) async fn do_acks_arrive(&self) -> bool {
        let Some(reply) = lock(&self.unconfirmed).clone() else {
            return true;
        };
        let request = self.client.request(reply, AckKind::Progress.into());
        let is_confirmed = matches!(timeout(QUESTION_TIMEOUT, request).await, Ok(Ok(_)));
        if is_confirmed {
            *lock(&self.unconfirmed) = None;
        }
        is_confirmed
    }

    /// Sends the same reply for each message. If one is lost, the server redelivers that message.
    pub(super) async fn reply_to_all(&self, kind: AckKind) {
        let replies: Vec<Subject> = lock(&self.messages)
            .values()
            .map(|message| message.reply.clone())
            .collect();
        for reply in replies {
            let _ = self.client.publish(reply, kind.into()).await;
        }
    }

    /// Returns how many messages to pull next, after a short wait if there is little room. The
    /// result is 0 if the prefetch is still full after that wait.
    pub(super) async fn wait_for_room(&self) -> usize {
        if self.room() < self.usual_request_size() {
            let _ = timeout(ROOM_TIMEOUT, self.has_room.notified()).await;
        }
        self.room().min(self.usual_request_size())
    }

    /// How many more messages the prefetch allows.
    fn room(&self) -> usize {
        if self.bytes.load(Ordering::Relaxed) >= self.demand.prefetch_bytes {
            return 0;
        }
        let held = lock(&self.messages).len();
        self.demand.prefetch.saturating_sub(held)
    }

    fn usual_request_size(&self) -> usize {
        self.demand.prefetch.div_ceil(REQUESTS_PER_PREFETCH)
    }
}
