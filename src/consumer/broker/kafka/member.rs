//! A member of a Kafka consumer group. It polls on a separate thread, so that a slow handler cannot
//! make the group evict the member and reassign its partitions.

use std::{
    sync::{Arc, Weak},
    thread,
};

use rdkafka::consumer::Consumer;
use tokio::sync::{mpsc, oneshot};

use super::{
    buffer::{self, Record},
    group::Client,
    log_watch::LogWatch,
    poller::Poller,
    renewable::Renewable,
    survey::Inspector,
};
use crate::consumer::{
    BoxError,
    broker::{panics, source::SourceError},
    lock,
};

/// Further transient errors are dropped while this many have not been read.
const MAX_UNREAD_ERRORS: usize = 16;

/// The handle of the polling thread. Dropping it commits the last offsets and leaves the group.
pub(super) struct Member {
    /// A weak reference, because dropping a Kafka client blocks and must not stall an async task.
    pub(super) inspector: Weak<Renewable<Inspector>>,
    records: buffer::Reader,
    errors: mpsc::Receiver<SourceError>,
    /// The polling thread closes this channel when it ends.
    ended: oneshot::Sender<()>,
}

impl Member {
    /// Starts the polling thread.
    pub(super) fn start(client: Client) -> Result<Self, BoxError> {
        let group = client.context();
        let log_watch = LogWatch::start(Arc::clone(&group.inspector), group.topics.clone())?;
        let (writer, reader) = buffer::channel();
        let (error_sender, errors) = mpsc::channel(MAX_UNREAD_ERRORS);
        let (ended, running) = oneshot::channel();
        let member = Self {
            inspector: Arc::downgrade(&group.inspector),
            records: reader,
            errors,
            ended,
        };

        thread::Builder::new()
            .name("inboxd-kafka".to_owned())
            .spawn(move || {
                serve(client, log_watch, writer, &error_sender);
                drop(running);
            })?;
        Ok(member)
    }

    /// Waits for the next record. An error that is waiting is returned before any record.
    pub(super) async fn next(&mut self) -> Result<Record, SourceError> {
        tokio::select! {
            biased;
            Some(error) = self.errors.recv() => Err(error),
            record = self.records.next() => Ok(record.ok_or("the Kafka client has failed")?),
        }
    }

    /// Discards the transient errors that have been reported, and fails at a permanent one.
    pub(super) fn clear_transient_errors(&mut self) -> Result<(), SourceError> {
        while let Ok(error) = self.errors.try_recv() {
            if let SourceError::Permanent(_) = error {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Stops the polling thread, and waits until it has left the group.
    pub(super) async fn leave(mut self) {
        // Closing the buffer stops the thread. Closing `errors` frees it if it waits to send one.
        drop(self.records);
        drop(self.errors);
        self.ended.closed().await;
    }
}

/// Polls until the member is dropped or fails, and then leaves the group. A client that must be
/// replaced is replaced here, so the consumer sees nothing but a rebalance.
fn serve(
    mut client: Client,
    mut log_watch: LogWatch,
    mut records: buffer::Writer,
    errors: &mpsc::Sender<SourceError>,
) {
    // Sending fails only if the member has been dropped.
    let fail = |error| drop(errors.blocking_send(error));
    let last_client = loop {
        let mut poller = Poller {
            client: &client,
            log_watch: &mut log_watch,
            records: &mut records,
            errors,
            is_paused: false,
        };
        let result = panics::catch(|| poller.run()).unwrap_or_else(|panic| {
            let reason = format!("the thread that polls Kafka has panicked: {panic}");
            Err(SourceError::permanent(reason))
        });

        // The order matters. Store the offsets first, because revoking forgets them. Revoke before
        // leaving, so that the consumer drops its records before another member receives them.
        let group = client.context();
        group.store_offsets(&client);
        lock(&group.bookmarks).clear();
        let successor = match result.map_err(fail) {
            Ok(Some(reason)) if !records.is_closed() => group.successor(reason),
            Ok(_) | Err(()) => break Some(client),
        };
        drop(client);
        match successor.join() {
            Ok(new) => client = new,
            Err(error) => {
                fail(SourceError::permanent(super::describe_refusal(error)));
                break None;
            }
        }
    };

    // Dropping a client commits the last offsets and leaves the group. Unsubscribing first would
    // make a member with `cooperative-sticky` stay in the group until its session ends.
    let asking = log_watch.stop();
    drop(last_client);
    // If the process exits while librdkafka still uses OpenSSL, it can crash.
    let _ = asking.join();
}
