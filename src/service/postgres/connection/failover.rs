//! Opens database sessions. If the URL lists several hosts, finds the one that accepts writes.

use std::{fmt, sync::Arc, time::Duration};

use backon::{ConstantBuilder, Retryable};
use tokio::{task::JoinSet, time::timeout};
use tracing::Span;

use super::{ConnectionString, Heartbeat, Session, url::Host};
use crate::service::error::{Error, ErrorKind, Result};

/// If a host has not responded after this time, the next host is tried in parallel.
const HEAD_START: Duration = Duration::from_secs(2);

/// A tiny `statement_timeout` on the role can cancel our first `set`, so the start is repeated.
const OPEN_RETRIES: ConstantBuilder = ConstantBuilder::new()
    .with_delay(Duration::ZERO)
    .with_max_times(20);

#[derive(Debug, Clone)]
pub(crate) struct Database {
    /// The name of its section `[databases.NAME]`. `None` for the database of `DATABASE_URL`.
    pub(crate) name: Option<String>,
    target: Arc<ConnectionString>,
    pub(crate) heartbeat: Heartbeat,
}

impl Database {
    pub(crate) fn new(name: Option<String>, target: ConnectionString) -> Self {
        Self {
            name,
            target: Arc::new(target),
            heartbeat: Heartbeat::default(),
        }
    }

    /// A span that adds the database's name to each line of the log.
    pub(crate) fn span(&self) -> Span {
        match self.name.as_deref() {
            Some(name) => tracing::error_span!("database", name),
            None => Span::none(),
        }
    }

    /// Connects to the first host that accepts writes. Falls back to a read-only host, unless
    /// `target_session_attrs` forbids that.
    pub(crate) async fn connect(&self) -> Result<Session> {
        self.heartbeat.beat();
        let mut hosts = self.target.hosts.iter().cloned();
        let mut attempts = JoinSet::new();
        let mut read_only = None;
        let mut errors = Vec::new();

        loop {
            if let Some(host) = hosts.next() {
                attempts.spawn(self.clone().connect_to(host));
            }
            let Ok(finished) = timeout(HEAD_START, attempts.join_next()).await else {
                self.heartbeat.beat();
                continue;
            };
            match finished {
                Some(Ok(Ok(session))) if !session.backend.is_read_only => return Ok(session),
                Some(Ok(Ok(session))) => read_only = read_only.or(Some(session)),
                Some(Ok(Err(error))) => errors.push(error),
                Some(Err(panic)) => errors.push(Error::bug(panic)),
                None => return read_only.ok_or_else(|| combine(errors)),
            }
        }
    }

    async fn connect_to(self, host: Host) -> Result<Session> {
        self.open_in_time(&host)
            .await
            .map_err(|error| error.context(format!("connect to {host}")))
    }

    async fn open_in_time(&self, host: &Host) -> Result<Session> {
        let open = (|| self.open(host))
            .retry(OPEN_RETRIES)
            .when(|error| error.kind == ErrorKind::Busy);
        let limit = self.target.connect_timeout;
        match timeout(limit, open).await {
            Ok(result) => result,
            Err(_) => Err(Error::no_answer(limit)),
        }
    }

    async fn open(&self, host: &Host) -> Result<Session> {
        let options = self.target.options(host)?;
        let session = Session::open(options, self.heartbeat.clone()).await?;
        if session.backend.is_read_only && self.target.requires_writes {
            return Err(Error::new(
                ErrorKind::Unreachable,
                "the server is read-only",
            ));
        }
        Ok(session)
    }
}

/// Makes one error of those of all hosts. The error of a single host keeps its kind and SQLSTATE.
fn combine(mut errors: Vec<Error>) -> Error {
    if errors.len() == 1 {
        return errors.remove(0);
    }
    let reasons: Vec<String> = errors.iter().map(Error::to_string).collect();
    Error::new(ErrorKind::Unreachable, reasons.join("; "))
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name} ({})", self.target),
            None => self.target.fmt(f),
        }
    }
}
