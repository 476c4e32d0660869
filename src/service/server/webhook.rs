//! Posts each change of health to a webhook as JSON. Chat services such as Slack display `text`.
//!
//! Each change is posted once. If several inboxd processes run, only the holder of an advisory lock
//! posts. The last post is stored in the database, so a restart repeats it only if that is down.

use std::{sync::Arc, time::Duration};

use backon::{ExponentialBuilder, Retryable};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::{sync::Mutex, time::timeout};
use tracing::Instrument;

use crate::service::{
    error::Result,
    health::{Problem, Snapshot, Status},
    postgres::{Database, Session, Store, advisory_locks, store::webhooks},
};

/// Keeps database queries short, so that they do not delay the next health check.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRIES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(2))
    .with_max_times(4);

/// The receiver of the posts. All databases share it.
#[derive(Clone)]
pub(super) struct Receiver {
    url: SecretString,
    client: reqwest::Client,
}

/// The posts about one database. A post in progress holds the lock.
pub(super) struct Webhook(Arc<Mutex<PostLog>>);

/// The last post, and whether this process is the one that posts. Both are kept during a database
/// outage, so the same process posts the outage and its end.
struct PostLog {
    receiver: Receiver,
    is_responsible: bool,
    posted: String,
    /// True if this process has sent a post that is not yet recorded in the database.
    is_unsaved: bool,
}

impl Receiver {
    pub(super) fn new(url: SecretString) -> reqwest::Result<Self> {
        // Ignore the error: it only means that a TLS crypto provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder().timeout(TIMEOUT).build()?;
        Ok(Self { url, client })
    }

    pub(super) fn webhook(&self) -> Webhook {
        Webhook(Arc::new(Mutex::new(PostLog {
            receiver: self.clone(),
            is_responsible: true,
            // Assume that "healthy" was posted, so that a first start without problems is silent.
            posted: Status::Healthy.to_string(),
            is_unsaved: false,
        })))
    }

    async fn post(&self, message: &Value) -> reqwest::Result<reqwest::Response> {
        let request = || self.client.post(self.url.expose_secret()).json(message);
        let send = || async { request().send().await?.error_for_status() };
        send.retry(RETRIES).await
    }
}

impl Webhook {
    /// Posts the result of a health check in the background, if it is news. A post that fails, or
    /// that meets another in progress, is sent after a later check.
    pub(super) async fn update(
        &self,
        database: &Database,
        session: Option<&mut Session>,
        snapshot: &Snapshot,
    ) {
        let Ok(mut log) = Arc::clone(&self.0).try_lock_owned() else {
            return;
        };
        let line = |problem: &Problem| format!("\n• {}", problem.title);
        let text =
            snapshot.status.to_string() + &String::from_iter(snapshot.problems.iter().map(line));
        // The process that has posted an outage posts its end, before another one can take over.
        if let Some(session) = session.filter(|_| !log.is_unsaved || log.posted == text) {
            // Errors are ignored, because the health check reports them.
            let _ = timeout(DATABASE_TIMEOUT, log.synchronize(session)).await;
        }
        if !log.is_responsible || text == log.posted {
            return;
        }
        let message = json!({
            "text": format!("inboxd, {database}: {text}"),
            "database": database.name,
            "status": snapshot.status,
            "problems": snapshot.problems,
        });
        let post = async move {
            match log.receiver.post(&message).await {
                Ok(_) => (log.posted, log.is_unsaved) = (text, true),
                Err(error) => {
                    tracing::warn!(error = %error.without_url(), "could not post to the webhook")
                }
            }
        };
        tokio::spawn(post.in_current_span());
    }

    /// Waits for the end of the post in progress, after which the next update saves it.
    pub(super) async fn end_of_post(&self) -> Option<()> {
        self.0.try_lock().err()?;
        let _ended = self.0.lock().await;
        Some(())
    }
}

impl PostLog {
    /// Saves or loads the last post, and tries to become the process that posts.
    async fn synchronize(&mut self, session: &mut Session) -> Result<()> {
        let hash = Sha256::digest(self.receiver.url.expose_secret());
        let id = i32::from_be_bytes([hash[0] >> 1, hash[1], hash[2], hash[3]]);
        let has_lock = advisory_locks::try_webhook_lock(session, id).await?;
        let mut store = Store::open(session).await?;
        if self.is_unsaved {
            store.write(vec![webhooks::save(id, &self.posted)]).await?;
            self.is_unsaved = false;
        } else if let Some(posted) = store.posted_verdict(id).await? {
            self.posted = posted;
        }
        self.is_responsible = has_lock;
        Ok(())
    }
}
