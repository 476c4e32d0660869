//! Opens database sessions. If the URL lists several hosts, finds the one that accepts writes.

use std::{fmt, sync::Arc, time::Duration};

use backon::{ConstantBuilder, Retryable};
use tokio::{task::JoinSet, time::timeout};
use tracing::Span;

use super::{ConnectionString, Heartbeat, Session, url::Host};
use crate::service::error::{Error, ErrorKind, Result};

/// If a host has not responded after this time, the next host is tried in parallel.
const HEAD_START: Duration = Duration::from_secs(2);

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
        let span = |name| tracing::error_span!("database", name);
        self.name.as_deref().map_or_else(Span::none, span)
    }

    /// Connects to the first host that accepts writes. Falls back to a read-only host, unless
    /// `target_session_attrs` forbids that.
    pub(crate) async fn connect(&self) -> Result<Session> {
        self.heartbeat.beat();
        let mut hosts = self.target.hosts.iter().cloned();
        let mut attempts = JoinSet::new();
        let (mut read_only, mut errors) = (None, Vec::new());
        loop {
            if let Some(host) = hosts.next() {
                attempts.spawn(self.clone().connect_to(host));
            }
            match timeout(HEAD_START, attempts.join_next()).await {
                Ok(Some(Ok(Ok(session)))) if !session.backend.is_read_only => return Ok(session),
                Ok(Some(Ok(Ok(session)))) => read_only = read_only.or(Some(session)),
                Ok(Some(Ok(Err(error)))) => errors.push(error),
                Ok(Some(Err(panic))) => errors.push(Error::bug(panic)),
                Ok(None) => break,
                Err(_silent) => self.heartbeat.beat(),
            }
        }
        read_only.ok_or_else(|| match <[Error; 1]>::try_from(errors) {
            Ok([error]) => error,
            Err(errors) => {
                let reasons: Vec<String> = errors.iter().map(Error::to_string).collect();
                Error::new(ErrorKind::Unreachable, reasons.join("; "))
            }
        })
    }

    async fn connect_to(self, host: Host) -> Result<Session> {
        let open =
            || async { Session::open(self.target.options(&host)?, self.heartbeat.clone()).await };
        // Retry, because a tiny `statement_timeout` on the role can cancel our first `set`.
        let retries = ConstantBuilder::new()
            .with_delay(Duration::ZERO)
            .with_max_times(20);
        let open = open
            .retry(retries)
            .when(|error| error.kind == ErrorKind::Busy);
        let limit = self.target.connect_timeout;
        let result = match timeout(limit, open).await {
            Ok(Ok(session)) if session.backend.is_read_only && self.target.requires_writes => Err(
                Error::new(ErrorKind::Unreachable, "the server is read-only"),
            ),
            Ok(result) => result,
            Err(_) => Err(Error::no_answer(limit)),
        };
        result.map_err(|error| error.context(format!("connect to {host}")))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name} ({})", self.target),
            None => self.target.fmt(f),
        }
    }
}
