//! Posts each change of health to a webhook as JSON. Chat services such as Slack display `text`.
//!
//! Each change is posted once. If several inboxd processes run, only the holder of an advisory lock
//! posts. The last post is stored in the database, so a restart does not repeat it.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::observer::Snapshots;
use crate::{
    error::Result,
    health::{Problem, Snapshot, Status},
    postgres::{Database, Session, Store, advisory_locks, store::webhooks},
};

/// Keeps database queries short, so that they do not delay an alert that the database is down.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRIES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(2))
    .with_max_times(4);

/// The last post to the webhook, and whether this process is the one that posts. Both are kept
/// during a database outage, so the same process posts the outage and its end.
struct PostLog {
    database: Database,
    id: i32,
    session: Option<Session>,
    has_lock: bool,
    is_responsible: bool,
    posted: String,
    /// True if this process has sent a post that is not yet recorded in the database.
    is_unsaved: bool,
}

/// Posts changes of health until shutdown. While the receiver is down, only the latest is kept.
pub(super) async fn run(
    url: SecretString,
    database: Database,
    mut snapshots: Snapshots,
) -> anyhow::Result<()> {
    // Ignore the error: it only means that a TLS crypto provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder().timeout(TIMEOUT).build()?;
    let mut log = PostLog::new(database, &url);
    while let Some(snapshot) = snapshots.next().await {
        let text = text(&snapshot);
        // On a stale snapshot, do not take over posting: the outage it reports may be over.
        if !log.is_unsaved && !snapshot.stale {
            log.synchronize().await;
        }
        if log.is_responsible && text != log.posted {
            let full_text = format!("inboxd, {}: {text}", log.database);
            let (status, problems) = (snapshot.status, &snapshot.problems);
            let message = json!({ "text": full_text, "status": status, "problems": problems });
            if post(&client, &url, &message).await {
                (log.posted, log.is_unsaved) = (text, true);
            }
        }
        if log.is_unsaved {
            log.synchronize().await;
        }
    }
    Ok(())
}

impl PostLog {
    fn new(database: Database, url: &SecretString) -> Self {
        let hash = Sha256::digest(url.expose_secret());
        Self {
            database,
            id: i32::from_be_bytes([hash[0] >> 1, hash[1], hash[2], hash[3]]),
            session: None,
            has_lock: false,
            is_responsible: true,
            // Assume that "healthy" was posted, so that a first start without problems is silent.
            posted: Status::Healthy.to_string(),
            is_unsaved: false,
        }
    }

    /// Saves or loads the last post. Errors are ignored, because the health check reports them.
    async fn synchronize(&mut self) {
        let _ = timeout(DATABASE_TIMEOUT, self.try_to_synchronize()).await;
    }

    async fn try_to_synchronize(&mut self) -> Result<()> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => {
                self.has_lock = false;
                self.database.connect().await?
            }
        };
        if session.backend.is_read_only {
            return Ok(());
        }
        self.has_lock =
            self.has_lock || advisory_locks::try_webhook_lock(&mut session, self.id).await?;
        let mut store = Store::open(&mut session).await?;
        if self.is_unsaved {
            let save = webhooks::save(self.id, &self.posted);
            store.write(vec![save]).await?;
            self.is_unsaved = false;
        } else if let Some(posted) = store.posted_verdict(self.id).await? {
            self.posted = posted;
        }
        self.is_responsible = self.has_lock;
        self.session = Some(session);
        Ok(())
    }
}

/// Posts a message with retries, and returns whether the receiver accepted it. After a failure, the
/// next health check triggers another attempt.
async fn post(client: &reqwest::Client, url: &SecretString, message: &Value) -> bool {
    let send = || async {
        let request = client.post(url.expose_secret()).json(message);
        request.send().await?.error_for_status()
    };
    let Err(error) = send.retry(RETRIES).await else {
        return true;
    };
    tracing::warn!(error = %error.without_url(), "could not post to the webhook");
    false
}

fn text(snapshot: &Snapshot) -> String {
    let line = |problem: &Problem| format!("\n• {}", problem.title);
    snapshot.status.to_string() + &String::from_iter(snapshot.problems.iter().map(line))
}
