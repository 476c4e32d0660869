//! Inserts sample messages for `inboxd serve --embedded --sample-messages`, to fill the web UI.

use std::{convert::Infallible, time::Duration};

use tokio::time::sleep;
use uuid::{Builder, Uuid};

use crate::clock;
use crate::service::{
    error::Result,
    inbox::QualifiedName,
    postgres::{Database, Role, Script, ddl::default_table},
};

const TOPICS: [&str; 3] = ["orders", "payments", "shipments"];
const MAX_PAUSE_MILLISECONDS: u64 = 200;
const MESSAGES_PER_DUPLICATE: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Inserts sample messages until cancelled. It retries after errors, so that the user can break the
/// inbox and watch it recover.
pub(super) async fn send(database: &Database, inbox: &QualifiedName) -> Infallible {
    tracing::info!(
        "sending sample messages to {inbox}, with one duplicate for every \
         {MESSAGES_PER_DUPLICATE} messages"
    );
    loop {
        let Err(error) = send_until_error(database, inbox).await;
        tracing::warn!(%error, "could not insert a sample message");
        sleep(RETRY_DELAY).await;
    }
}

/// Inserts one batch after another, with a random pause after each message.
async fn send_until_error(database: &Database, inbox: &QualifiedName) -> Result<Infallible> {
    let mut session = database.connect().await?;
    loop {
        for (id, topic) in new_batch() {
            let insert = default_table::insert_sql(&inbox.quoted(), id, topic);
            session
                .execute(&Script::transaction(Role::Login, vec![insert]))
                .await?;
            let pause_milliseconds = fastrand::u64(..MAX_PAUSE_MILLISECONDS);
            sleep(Duration::from_millis(pause_milliseconds)).await;
        }
    }
}

/// Returns the ids and topics of some new messages, followed by a duplicate of one of them.
fn new_batch() -> Vec<(Uuid, &'static str)> {
    let mut messages: Vec<_> = TOPICS
        .into_iter()
        .cycle()
        .take(MESSAGES_PER_DUPLICATE)
        .map(|topic| (new_id(), topic))
        .collect();
    let duplicate = messages[fastrand::usize(..messages.len())];
    messages.push(duplicate);
    messages
}

/// Returns a UUIDv7, which is a valid id whether the inbox is partitioned by day or by message id.
fn new_id() -> Uuid {
    let milliseconds = clock::now().timestamp_millis().unsigned_abs();
    let random = std::array::from_fn(|_| fastrand::u8(..));
    Builder::from_unix_timestamp_millis(milliseconds, &random).into_uuid()
}
