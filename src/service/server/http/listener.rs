//! Accepts HTTP connections, with a header timeout and a limit on their number.
//!
//! HTTP clients get at most half of the file descriptors, so maintenance never runs out. At the
//! limit the oldest connection is closed, so slow clients cannot lock out a health probe.

use std::{collections::VecDeque, net::SocketAddr, pin::pin, time::Duration};

use axum::{Router, extract::ConnectInfo};
use hyper::{
    Request,
    body::Incoming,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use rustix::process::{Resource, getrlimit};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::shutdown;

const MAX_CONNECTIONS: usize = 512;
const MAX_HEADER_BYTES: usize = 32 * 1024;

/// A connection is closed if it takes this long to send its request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// At the connection limit, the oldest connection is closed only once it is at least this old.
const MIN_LIFETIME: Duration = Duration::from_millis(500);

/// How long a connection may stay open at shutdown. It includes a second to send the last response.
const SHUTDOWN_TIMEOUT: Duration = shutdown::GRACE.saturating_add(Duration::from_secs(1));

/// The pause after a failure to accept a connection, which would otherwise repeat at once.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

struct OpenConnection {
    accepted_at: Instant,
    task: JoinHandle<()>,
}

impl OpenConnection {
    /// Closes the connection, as soon as it has had [`MIN_LIFETIME`] to end by itself.
    async fn close(mut self) {
        let deadline = self.accepted_at + MIN_LIFETIME;
        if timeout_at(deadline, &mut self.task).await.is_err() {
            self.task.abort();
            let _cancelled = self.task.await;
        }
    }
}

/// Serves HTTP until shutdown. A failure to accept a connection is logged, and serving continues.
pub(crate) async fn listen(listener: TcpListener, router: Router, stop: CancellationToken) {
    let limit = connection_limit();
    let mut open: VecDeque<OpenConnection> = VecDeque::new();

    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "could not accept an HTTP connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };

        open.retain(|connection| !connection.task.is_finished());
        if open.len() >= limit
            && let Some(oldest) = open.pop_front()
        {
            oldest.close().await;
        }

        let task = tokio::spawn(serve_connection(stream, peer, router.clone(), stop.clone()));
        open.push_back(OpenConnection {
            accepted_at: Instant::now(),
            task,
        });
    }

    // Each task ends by itself, within `SHUTDOWN_TIMEOUT`.
    for connection in open {
        let _ended = connection.task.await;
    }
}

/// Half of the files that the process may open, and at most [`MAX_CONNECTIONS`].
fn connection_limit() -> usize {
    // `None` means that the process has no limit.
    let Some(max_files) = getrlimit(Resource::Nofile).current else {
        return MAX_CONNECTIONS;
    };
    let half = usize::try_from(max_files / 2).unwrap_or(usize::MAX);
    half.min(MAX_CONNECTIONS)
}

/// Serves the one request of a connection. At shutdown, a request in progress gets
/// [`SHUTDOWN_TIMEOUT`] to finish.
async fn serve_connection(
    stream: TcpStream,
    peer: SocketAddr,
    router: Router,
    stop: CancellationToken,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        // Access control needs the client's address to recognise localhost.
        request.extensions_mut().insert(ConnectInfo(peer));
        router.call(request)
    });
    let mut connection = pin!(
        http1::Builder::new()
            // Closing an idle connection would race with the client's next request, and lose it.
            .keep_alive(false)
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), service)
    );

    // Connection errors are not logged, because any client could flood the log with them.
    let ended = stop.run_until_cancelled(&mut connection).await;
    if ended.is_none() {
        connection.as_mut().graceful_shutdown();
        let _ended = timeout(SHUTDOWN_TIMEOUT, connection).await;
    }
}
