//! Opens database sessions. If the URL lists several hosts, finds the one that accepts writes.

use std::{fmt, sync::Arc, time::Duration};

use backon::{ConstantBuilder, Retryable};
use tokio::{task::JoinSet, time::timeout};
use tracing::Span;

use super::{
    ConnectionString, Contact, Heartbeat, Session, UrlSource, WaitLog,
    endpoint::Endpoint,
    slots::{ConnectionSlot, SlotLength, Slots},
    url::Host,
};
use crate::service::error::{Error, ErrorKind, Result};

/// If a host has not responded after this time, the next host is tried in parallel.
const HEAD_START: Duration = Duration::from_secs(2);

/// A tiny `statement_timeout` on the role can cancel our first `set`, so the start is repeated.
const OPEN_RETRIES: ConstantBuilder = ConstantBuilder::new()
    .with_delay(Duration::ZERO)
    .with_max_times(20);

#[derive(Clone)]
pub(crate) struct Database {
    /// The name of its section `[databases.NAME]`. `None` for the database of `DATABASE_URL`.
    pub(crate) name: Option<String>,
    url: Arc<UrlSource>,
    pub(crate) heartbeat: Heartbeat,
    /// Where its sessions explain their long waits. `None` if they wait silently.
    pub(crate) wait_log: Option<WaitLog>,
    /// Shows whether a session has been opened.
    pub(crate) contact: Contact,
    needs_slot: bool,
}

impl Database {
    pub(crate) fn new(name: Option<String>, url: impl Into<UrlSource>) -> Self {
        Self {
            name,
            url: Arc::new(url.into()),
            heartbeat: Heartbeat::default(),
            wait_log: None,
            contact: Contact::default(),
            needs_slot: true,
        }
    }

    /// Makes [`Database::connect`] skip the wait for a slot. This is for the health check's one
    /// connection, and for API requests.
    pub(crate) fn skip_slots(&mut self) {
        self.needs_slot = false;
    }

    /// The hosts of the database with their ports. `None` if its URL has never been read.
    pub(crate) fn server(&self) -> Option<String> {
        self.url.last_read().map(|url| url.server())
    }

    /// A span that adds the database's name to each line of the log.
    pub(crate) fn span(&self) -> Span {
        match self.name.as_deref() {
            Some(name) => tracing::error_span!("database", name),
            None => Span::none(),
        }
    }

    /// Waits for a short slot on the server, and connects.
    pub(crate) async fn connect(&self) -> Result<Session> {
        if !self.needs_slot {
            return self.connect_without_slot().await;
        }
        let slot = self.wait_for_slot(SlotLength::Short).await?;
        self.connect_with_slot(slot).await
    }

    /// Waits for a slot on the server, and keeps the heartbeat going meanwhile.
    pub(crate) async fn wait_for_slot(&self, length: SlotLength) -> Result<ConnectionSlot> {
        let slot = self.slots().wait(length);
        self.heartbeat.keep_up_during(slot).await
    }

    /// Returns a short slot, if one is free.
    pub(crate) fn try_slot(&self) -> Option<ConnectionSlot> {
        self.slots().try_take()
    }

    /// The slots of this database's server. Databases whose URL was never read share one set.
    fn slots(&self) -> Slots {
        Slots::of_server(self.server().unwrap_or_default())
    }

    /// Opens a session that keeps `slot` until it ends.
    pub(crate) async fn connect_with_slot(&self, slot: ConnectionSlot) -> Result<Session> {
        let mut session = self.connect_without_slot().await?;
        session.slot = Some(slot);
        Ok(session)
    }

    /// Connects to the first host that accepts writes. Falls back to a read-only host, unless
    /// `target_session_attrs` forbids that.
    pub(crate) async fn connect_without_slot(&self) -> Result<Session> {
        self.heartbeat.beat();
        let url = self.url.read()?;
        let mut hosts = url.hosts.iter().cloned();
        let mut attempts = JoinSet::new();
        let mut read_only = None;
        let mut errors = Vec::new();

        loop {
            if let Some(host) = hosts.next() {
                attempts.spawn(self.clone().connect_to(Arc::clone(&url), host));
            }
            // A slow attempt keeps running, while the next round starts the next host.
            let Ok(finished) = timeout(HEAD_START, attempts.join_next()).await else {
                self.heartbeat.beat();
                continue;
            };
            let Some(joined) = finished else {
                // All hosts have been tried, and none accepts writes.
                return read_only.ok_or_else(|| combine_errors(errors));
            };
            match joined.unwrap_or_else(|panic| Err(Error::bug(panic))) {
                Ok(session) if !session.backend.is_read_only => return Ok(session),
                Ok(session) => read_only = read_only.or(Some(session)),
                Err(error) => errors.push(error),
            }
        }
    }

    /// Connects to one host, and names that host in any error. The arguments are owned, because the
    /// attempt runs as a task of its own.
    async fn connect_to(self, url: Arc<ConnectionString>, host: Host) -> Result<Session> {
        self.open_in_time(&url, &host)
            .await
            .map_err(|error| error.context(format!("connect to {host}")))
    }

    /// Opens a session within the URL's `connect_timeout`, which includes the [`OPEN_RETRIES`].
    async fn open_in_time(&self, url: &ConnectionString, host: &Host) -> Result<Session> {
        let attempt = || self.open(url, host);
        let open = attempt
            .retry(OPEN_RETRIES)
            .when(|error| error.kind == ErrorKind::Busy);
        let limit = url.connect_timeout;
        match timeout(limit, open).await {
            Ok(result) => result,
            Err(_) => Err(Error::no_answer(limit)),
        }
    }

    /// Makes one attempt to open a session. Refuses a read-only server if the URL requires writes.
    async fn open(&self, url: &ConnectionString, host: &Host) -> Result<Session> {
        let endpoint = Endpoint {
            url: Arc::clone(&self.url),
            host: host.clone(),
            tls: (!host.is_socket() && !url.tls.is_disabled()).then(|| url.tls.clone()),
            options: url.options_without_tls(host)?,
        };
        let mut session = Session::open(endpoint, self.heartbeat.clone()).await?;
        session.wait_log = self.wait_log.clone();
        if session.backend.is_read_only && url.requires_writes {
            return Err(Error::new(
                ErrorKind::Unreachable,
                "the server is read-only, but target_session_attrs requires one that accepts \
                 writes",
            ));
        }
        self.contact.note();
        Ok(session)
    }
}

/// Combines the errors of all hosts into one. It keeps their kind if they agree on it.
fn combine_errors(mut errors: Vec<Error>) -> Error {
    if errors.len() == 1 {
        return errors.remove(0);
    }
    let reasons: Vec<String> = errors.iter().map(Error::to_string).collect();
    let kind = match errors.split_first() {
        Some((first, others)) if others.iter().all(|other| other.kind == first.kind) => first.kind,
        Some(_) | None => ErrorKind::Unreachable,
    };
    Error::new(kind, reasons.join("; "))
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match self.url.last_read() {
            Some(url) => url.to_string(),
            None => "database without a URL".into(),
        };
        match &self.name {
            Some(name) => write!(f, "{name} ({target})"),
            None => f.write_str(&target),
        }
    }
}
