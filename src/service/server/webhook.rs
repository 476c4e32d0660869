//! Posts each change of health to a webhook as JSON. Chat services such as Slack display `text`.
//!
//! If several inboxd processes run, the holder of an advisory lock posts. The last post is stored
//! in the database, so that a restart does not repeat it. A repeated post is better than none, so
//! every process posts once it has been unable to try the lock for a minute.

use std::{sync::Arc, time::Duration};

use backon::{ExponentialBuilder, Retryable};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, timeout},
};
use tracing::Instrument;

use crate::service::{
    error::Result,
    format,
    health::{Snapshot, Status},
    postgres::{Database, Session, Store, store::webhooks, webhook_lock::WebhookLock},
};

/// Keeps database queries short, so that they do not delay the next health check.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);
const POST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRIES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(2))
    .with_max_times(4);

/// The lock's holder loses it if its next health check is this late. A working process can be late
/// by about ten seconds, while it waits for a maintenance run or for a new connection.
const LOCK_EXPIRES_AFTER: Duration = Duration::from_secs(40);

/// After an outage of this length, a process no longer assumes that the lock's holder is alive.
const LASTING_OUTAGE: Duration = Duration::from_secs(60);

/// The receiver of the posts. All databases share it.
#[derive(Clone)]
pub(super) struct Receiver {
    url: SecretString,
    client: reqwest::Client,
}

/// The posts about one database.
pub(super) struct Webhook {
    lock: WebhookLock,
    check_interval: Duration,
    /// A post in progress holds this mutex.
    log: Arc<Mutex<PostLog>>,
}

/// The last post, and whether this process is the one that posts. Both are kept during a database
/// outage, so the same process posts the outage and its end.
struct PostLog {
    receiver: Receiver,
    is_responsible: bool,
    /// When the database last said who is responsible.
    synchronized_at: Instant,
    /// The health status of the last post.
    posted: String,
    /// True if this process has sent a post that is not yet recorded in the database.
    is_unsaved: bool,
}

impl Receiver {
    pub(super) fn new(url: SecretString) -> reqwest::Result<Self> {
        // Ignore the error: it only means that a TLS crypto provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder().timeout(POST_TIMEOUT).build()?;
        Ok(Self { url, client })
    }

    /// Creates the state of the posts about one database.
    pub(super) fn new_webhook(&self, check_interval: Duration) -> Webhook {
        let log = PostLog {
            receiver: self.clone(),
            // Until the lock can be tried, this process posts. So an outage at startup is reported.
            is_responsible: true,
            synchronized_at: Instant::now(),
            // Assume that "healthy" was posted, so that a first start without problems is silent.
            posted: Status::Healthy.to_string(),
            is_unsaved: false,
        };
        Webhook {
            lock: WebhookLock {
                receiver_id: self.id(),
                idle_timeout: check_interval + LOCK_EXPIRES_AFTER,
            },
            check_interval,
            log: Arc::new(Mutex::new(log)),
        }
    }

    /// Identifies this receiver in the database without revealing its URL, which is a secret.
    fn id(&self) -> i32 {
        let hash = Sha256::digest(self.url.expose_secret());
        // The shift clears the sign bit.
        i32::from_be_bytes([hash[0] >> 1, hash[1], hash[2], hash[3]])
    }

    async fn post_with_retries(&self, body: &Value) -> reqwest::Result<()> {
        let post = || self.post(body);
        post.retry(RETRIES).await
    }

    async fn post(&self, body: &Value) -> reqwest::Result<()> {
        let request = self.client.post(self.url.expose_secret()).json(body);
        request.send().await?.error_for_status()?;
        Ok(())
    }
}

impl Webhook {
    /// Posts the result of a health check in the background, if it differs from the last post. If
    /// the post fails, or another is in progress, a later health check tries again.
    pub(super) async fn update(
        &self,
        database: &Database,
        session: Option<&mut Session>,
        snapshot: &Snapshot,
    ) {
        let Ok(mut log) = Arc::clone(&self.log).try_lock_owned() else {
            return;
        };
        let status = status_text(snapshot);

        // The process that has posted an outage posts its end, before another one can take over.
        let must_follow_up = log.is_unsaved && log.posted != status;
        if !must_follow_up && let Some(session) = session {
            // Errors are ignored, because the health check reports them.
            let _ = timeout(DATABASE_TIMEOUT, log.synchronize(session, self.lock)).await;
        }
        if log.synchronized_at.elapsed() >= self.check_interval + LASTING_OUTAGE {
            log.is_responsible = true;
        }
        if !log.is_responsible || log.posted == status {
            return;
        }

        let body = post_body(database, snapshot);
        tokio::spawn(post_and_remember(log, body, status).in_current_span());
    }

    /// Moves the webhook's lock to the health check's new session, if this process has the lock.
    pub(super) async fn hand_over_lock(&self, old: &mut Session, new: &mut Session) -> Result<()> {
        self.lock.hand_over(old, new).await
    }

    pub(super) fn is_posting(&self) -> bool {
        self.log.try_lock().is_err()
    }

    /// Waits for the end of the post in progress, after which the next update saves it.
    pub(super) async fn wait_for_post(&self) {
        let _log = self.log.lock().await;
    }
}

impl PostLog {
    /// Tries to become the process that posts. Saves this process's last post if it is unsaved, and
    /// otherwise loads the last post, which another process may have sent.
    async fn synchronize(&mut self, session: &mut Session, lock: WebhookLock) -> Result<()> {
        let id = lock.receiver_id;
        let has_lock = lock.try_acquire(session).await?;

        let mut store = Store::open(session).await?;
        if self.is_unsaved {
            store
                .write(vec![webhooks::save_sql(id, &self.posted)])
                .await?;
            self.is_unsaved = false;
        } else if let Some(posted) = store.posted_status(id).await? {
            self.posted = posted;
        }

        // This comes last: a process that took over without the last post could repeat it.
        self.is_responsible = has_lock;
        self.synchronized_at = Instant::now();
        Ok(())
    }
}

fn post_body(database: &Database, snapshot: &Snapshot) -> Value {
    json!({
        "text": chat_text(database, snapshot),
        "database": database.name,
        "server": database.server(),
        "status": snapshot.status,
        "problems": snapshot.problems,
    })
}

/// The status and the titles of the problems. A change of this text causes a post.
fn status_text(snapshot: &Snapshot) -> String {
    let mut lines = vec![snapshot.status.to_string()];
    for problem in &snapshot.problems {
        lines.push(format!("• {}", problem.title));
    }
    lines.join("\n")
}

/// The text for a chat: the database with its server, and each problem with its start and cause.
fn chat_text(database: &Database, snapshot: &Snapshot) -> String {
    let mut lines = vec![format!("inboxd, {database}: {}", snapshot.status)];
    for problem in &snapshot.problems {
        let since = format::time(problem.since);
        lines.push(format!("• {}, since {since}", problem.title));

        if let Some(error) = problem.error_text() {
            lines.push(format!("  {error}"));
        } else if let Some(detail) = problem.detail.lines().next() {
            lines.push(format!("  {detail}"));
        }
    }
    lines.join("\n")
}

/// Posts the body, and remembers its health status if the post succeeds. A failure is only logged:
/// the health status still differs, so a later health check posts again.
async fn post_and_remember(mut log: OwnedMutexGuard<PostLog>, body: Value, status: String) {
    match log.receiver.post_with_retries(&body).await {
        Ok(()) => {
            log.posted = status;
            log.is_unsaved = true;
        }
        Err(error) => {
            tracing::warn!(error = %error.without_url(), "could not post to the webhook");
        }
    }
}
