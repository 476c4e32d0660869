//! Posts each change of health to a webhook as JSON. Chat services such as Slack display `text`.
//!
//! If several inboxd processes run, the holder of an advisory lock posts. The last post is stored
//! in the database, so that a restart does not repeat it. A repeated post is better than none, so
//! every process posts once it has been unable to try the lock for a minute. A process whose post
//! has failed leaves the lock to the others until one of its own posts has arrived.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::{
    sync::{Mutex, Notify, OwnedMutexGuard, watch},
    time::{Instant, timeout},
};
use tracing::Instrument;

use super::webhook_client::{Failure, WebhookClient};
use crate::clock;
use crate::service::{
    error::Result,
    format,
    health::{Problem, ProblemKind, Snapshot, Status},
    postgres::{
        Database, Session, Store, advisory_locks, store::webhooks, webhook_lock::WebhookLock,
    },
};

/// Keeps database queries short, so that they do not delay the next health check.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);

/// While posts fail, the current status is posted this often.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// The lock's holder loses it if its next health check is this late. A working process can be late
/// by about ten seconds, while it waits for a maintenance run or for a new connection.
const LOCK_EXPIRES_AFTER: Duration = Duration::from_secs(40);

/// After an outage of this length, a process no longer assumes that the lock's holder is alive.
const LASTING_OUTAGE: Duration = Duration::from_secs(60);

/// Stored in place of a failed post. It matches no status, so the next holder of the lock posts.
const UNDELIVERED: &str = "undelivered";

/// The posts about one database.
pub(super) struct Webhook {
    lock: WebhookLock,
    check_interval: Duration,
    /// A post in progress holds this mutex.
    log: Arc<Mutex<PostLog>>,
    post_ended: Arc<Notify>,
    /// The warning that the last post has failed.
    pub(super) problem: watch::Receiver<Option<Problem>>,
}

/// The last post, and whether this process is the one that posts. Both are kept during a database
/// outage, so the same process posts the outage and its end.
struct PostLog {
    client: WebhookClient,
    makes_first_post: bool,
    is_responsible: bool,
    /// When the database last said who is responsible.
    synchronized_at: Instant,
    /// The health status of the last post. `None` if the receiver is still owed its first post.
    posted: Option<String>,
    /// True if `posted` is not yet recorded in the database.
    is_unsaved: bool,
    /// The post in the database, or an empty text, at the last synchronisation. `None` before one.
    stored: Option<String>,
    /// When the last post failed. `None` if it was delivered.
    failed_at: Option<Instant>,
    problem: watch::Sender<Option<Problem>>,
}

impl Webhook {
    /// With `makes_first_post`, a receiver that is new to the database gets a post even if all is
    /// well. A wrong URL then shows at the installation, and not during the first incident.
    pub(super) fn new(
        client: WebhookClient,
        check_interval: Duration,
        makes_first_post: bool,
    ) -> Self {
        let lock = WebhookLock {
            receiver_id: client.id(),
            idle_timeout: check_interval + LOCK_EXPIRES_AFTER,
        };
        let (problem_sender, problem) = watch::channel(None);
        let log = PostLog {
            client,
            makes_first_post,
            // Until the lock can be tried, this process posts. So an outage at startup is reported.
            is_responsible: true,
            synchronized_at: Instant::now(),
            // Assume this until the last post can be read, so that a restart is silent.
            posted: Some(Status::Healthy.to_string()),
            is_unsaved: false,
            stored: None,
            failed_at: None,
            problem: problem_sender,
        };
        Self {
            lock,
            check_interval,
            log: Arc::new(Mutex::new(log)),
            post_ended: Arc::default(),
            problem,
        }
    }

    /// Posts the result of a health check in the background, if a post is due. If another post is
    /// in progress, a later health check tries again.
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
        let must_follow_up = log.is_unsaved && !log.has_posted(&status) && log.failed_at.is_none();
        if !must_follow_up && let Some(session) = session {
            // Errors are ignored, because the health check reports them.
            let _ = timeout(DATABASE_TIMEOUT, log.synchronize(session, self.lock)).await;
        }
        if log.synchronized_at.elapsed() >= self.check_interval + LASTING_OUTAGE {
            log.is_responsible = true;
        }
        if !log.is_post_due(&status) {
            return;
        }

        let body = post_body(database, snapshot);
        let post_ended = Arc::clone(&self.post_ended);
        let post = async move {
            post_and_remember(log, body, status).await;
            post_ended.notify_one();
        };
        tokio::spawn(post.in_current_span());
    }

    /// Moves the webhook's lock to the health check's new session, if this process has the lock.
    pub(super) async fn hand_over_lock(&self, old: &mut Session, new: &mut Session) -> Result<()> {
        if self.problem.borrow().is_some() {
            return Ok(());
        }
        self.lock.hand_over(old, new).await
    }

    /// Waits until a post ends, or returns at once if one has ended since the last call. The next
    /// update saves that post.
    pub(super) async fn wait_for_post(&self) {
        self.post_ended.notified().await;
    }
}

impl PostLog {
    fn has_posted(&self, status: &str) -> bool {
        self.posted.as_deref() == Some(status)
    }

    /// Decides whether to post this status now:
    ///
    /// 1. Nothing is posted while the receiver asks to wait.
    /// 2. After a failure, a post is due once a minute, whatever the status is and whichever
    ///    process is responsible. Only a delivered post can end this process's warning.
    /// 3. Otherwise the responsible process posts a status that differs from the last post.
    fn is_post_due(&self, status: &str) -> bool {
        if self.client.is_receiver_busy() {
            return false;
        }
        match self.failed_at {
            Some(failed_at) => failed_at.elapsed() >= REPEAT_AFTER,
            None => self.is_responsible && !self.has_posted(status),
        }
    }

    /// Tries to become the process that posts, unless its posts fail. Saves this process's last
    /// post if it is unsaved, and otherwise loads the last post, which may be another process's.
    async fn synchronize(&mut self, session: &mut Session, lock: WebhookLock) -> Result<()> {
        let id = lock.receiver_id;
        let has_lock = if self.failed_at.is_some() {
            // Each earlier call has taken the lock once more.
            advisory_locks::release_all(session).await?;
            false
        } else {
            lock.try_acquire(session).await?
        };

        let mut store = Store::open(session).await?;
        if self.is_unsaved
            && let Some(posted) = &self.posted
        {
            // A failed post must not replace one that the lock's next holder has delivered since.
            let only_over = self.failed_at.and(self.stored.as_deref());
            let save = webhooks::save_sql(id, posted, only_over);
            store.write(vec![save]).await?;
            self.stored = Some(posted.clone());
            self.is_unsaved = false;
        } else {
            let stored = store.posted_status(id).await?;
            if stored.is_some() || self.makes_first_post {
                self.posted = stored.as_deref().map(to_ascii);
            }
            self.stored = Some(stored.unwrap_or_default());
        }

        // This comes last: a process that took over without the last post could repeat it.
        self.is_responsible = has_lock;
        self.synchronized_at = Instant::now();
        Ok(())
    }

    fn note_delivery(&mut self, status: String) {
        self.posted = Some(status);
        self.is_unsaved = true;
        // Until this post is saved, only this process knows whether it needs a follow-up.
        self.is_responsible = true;
        self.problem.send_replace(None);
        if self.failed_at.take().is_some() {
            tracing::info!("the webhook works again");
        }
    }

    fn note_failure(&mut self, failure: &Failure) {
        let mut problem = failed_post_problem(failure);
        if let Some(earlier) = &*self.problem.borrow() {
            problem.since = earlier.since;
        }
        self.problem.send_replace(Some(problem));
        // Storing this after every failure would make another process repeat its post each minute.
        if self.failed_at.replace(Instant::now()).is_none() {
            self.posted = Some(UNDELIVERED.into());
            self.is_unsaved = true;
        }
        tracing::warn!(error = %failure, "could not post to the webhook");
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
    to_ascii(&lines.join("\n"))
}

/// Escapes the characters that the encoding of a database may lack. Any other text stays as it is.
fn to_ascii(text: &str) -> String {
    let escape = |character: char| match character {
        ascii if ascii.is_ascii() => ascii.to_string(),
        other => other.escape_unicode().to_string(),
    };
    text.chars().map(escape).collect()
}

/// The text for a chat: the database with its server, and each problem with its start and cause.
fn chat_text(database: &Database, snapshot: &Snapshot) -> String {
    let mut lines = vec![format!("inboxd, {database}: {}", snapshot.status)];
    for problem in &snapshot.problems {
        let since = format::time(problem.since, clock::now());
        lines.push(format!("• {}, since {since}", problem.title));

        if let Some(error) = problem.error_text() {
            lines.push(format!("  {error}"));
        } else if let Some(detail) = problem.detail.lines().next() {
            lines.push(format!("  {detail}"));
        }
    }
    // Slack reads `<…>` as a mention or a link, and names and errors can contain anything.
    let text = lines.join("\n").replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

fn failed_post_problem(failure: &Failure) -> Problem {
    let summary = format!("Posts to the webhook fail: {failure}");
    let mut problem = Problem::warning(ProblemKind::Webhook, summary)
        .detail(
            "Alarms from this instance of inboxd do not arrive. It tries again about once a \
             minute, unless the receiver asks for a longer wait.",
        )
        .remedy(
            "Check that this host can reach the receiver, and that the receiver accepts JSON in \
             Slack's format. If the URL was revoked or is redirected, correct the setting \
             webhook.url and restart inboxd.",
        );
    problem.since = clock::now();
    problem
}

async fn post_and_remember(mut log: OwnedMutexGuard<PostLog>, body: Value, status: String) {
    let result = match log.failed_at {
        Some(_) => log.client.post(&body).await,
        None => log.client.post_with_retries(&body).await,
    };
    match result {
        Ok(()) => log.note_delivery(status),
        Err(failure) => log.note_failure(&failure),
    }
}
