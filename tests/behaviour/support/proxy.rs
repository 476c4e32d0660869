//! A TCP proxy in front of a server on this machine, for connections that break.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::AbortHandle;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Forward,
    Mute,
    Cut,
}

/// What becomes of the server's side of a silent connection. The client's side stays open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerSide {
    /// The server keeps the session, as it does behind a load balancer.
    Open,
    /// The session ends, as it does in a failover.
    Closed,
}

/// The first thing that a silent connection loses.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Loss {
    /// The request that contains this text.
    Request(&'static str),
    /// The answer to the request that contains this text.
    AnswerTo(&'static str),
}

struct Route {
    target: u16,
    swallowed: Option<&'static str>,
    expected: Option<&'static str>,
    planned_silence: Option<(Loss, ServerSide)>,
    replaced: Vec<(Vec<u8>, Vec<u8>)>,
    replaced_in_requests: Vec<(Vec<u8>, Vec<u8>)>,
    requests: u64,
    answered_bytes: usize,
    connections: u64,
}

impl Route {
    /// Takes the planned silence, if it begins with this request.
    fn take_silence(&mut self, request: &[u8]) -> Option<(Loss, ServerSide)> {
        self.planned_silence.take_if(|(loss, _)| {
            let (Loss::Request(text) | Loss::AnswerTo(text)) = loss;
            String::from_utf8_lossy(request).contains(*text)
        })
    }
}

/// Listens on a port of its own until it is dropped.
pub(crate) struct Proxy {
    pub(crate) port: u16,
    mode: watch::Sender<Mode>,
    silence: watch::Sender<ServerSide>,
    route: Arc<Mutex<Route>>,
    listening: AbortHandle,
}

impl Proxy {
    /// Starts to forward connections to `target`, another port.
    pub(crate) async fn start(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (mode, follow) = watch::channel(Mode::Forward);
        let route = Arc::new(Mutex::new(Route {
            target,
            swallowed: None,
            expected: None,
            planned_silence: None,
            replaced: Vec::new(),
            replaced_in_requests: Vec::new(),
            requests: 0,
            answered_bytes: 0,
            connections: 0,
        }));
        let silence = watch::Sender::new(ServerSide::Open);
        let (shared, silencer) = (route.clone(), silence.clone());
        let listening = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                shared.lock().unwrap().connections += 1;
                let silence = silencer.subscribe();
                tokio::spawn(serve(client, shared.clone(), follow.clone(), silence));
            }
        });
        Self {
            port,
            mode,
            silence,
            route,
            listening: listening.abort_handle(),
        }
    }

    /// Withholds the server's answers. What clients send still arrives.
    pub(crate) fn mute(&self) {
        self.mode.send_replace(Mode::Mute);
    }

    /// The next connection that sends this text gets no more answers. The server never learns that
    /// its client has gone. Other connections work.
    pub(crate) fn swallow_answer_to(&self, request: &'static str) {
        self.route.lock().unwrap().swallowed = Some(request);
    }

    /// The present connections forward nothing more, not even their end. New connections work.
    pub(crate) fn silence(&self, server_side: ServerSide) {
        self.silence.send_replace(server_side);
    }

    /// Silences only the next connection that sends a certain request.
    pub(crate) fn silence_at(&self, loss: Loss, server_side: ServerSide) {
        self.route.lock().unwrap().planned_silence = Some((loss, server_side));
    }

    /// Whether the request of [`Proxy::silence_at`] is still to come.
    pub(crate) fn is_silence_pending(&self) -> bool {
        self.route.lock().unwrap().planned_silence.is_some()
    }

    /// Watches for a request that contains this text, without disturbing it.
    pub(crate) fn expect(&self, request: &'static str) {
        self.route.lock().unwrap().expected = Some(request);
    }

    /// Whether the request of [`Proxy::expect`] has passed.
    pub(crate) fn has_seen_expected(&self) -> bool {
        self.route.lock().unwrap().expected.is_none()
    }

    /// Forwards new connections to another port, as a changed DNS record does.
    pub(crate) fn redirect(&self, target: u16) {
        self.route.lock().unwrap().target = target;
    }

    /// Replaces bytes in short answers by as many others, such as the server's own address.
    pub(crate) fn replace_in_answers(&self, old: Vec<u8>, new: Vec<u8>) {
        self.route.lock().unwrap().replaced.push((old, new));
    }

    /// Does the same in short requests.
    pub(crate) fn replace_in_requests(&self, old: Vec<u8>, new: Vec<u8>) {
        let mut route = self.route.lock().unwrap();
        route.replaced_in_requests.push((old, new));
    }

    /// How many requests have passed. Those that a client has sent together count as one.
    pub(crate) fn requests(&self) -> u64 {
        self.route.lock().unwrap().requests
    }

    /// How many connections clients have opened, including those that have ended.
    pub(crate) fn connections(&self) -> u64 {
        self.route.lock().unwrap().connections
    }

    /// How many bytes the server has sent.
    pub(crate) fn answered_bytes(&self) -> usize {
        self.route.lock().unwrap().answered_bytes
    }

    /// Closes every connection, and each new one until [`Proxy::restore`].
    pub(crate) fn cut(&self) {
        self.mode.send_replace(Mode::Cut);
    }

    /// Forwards new connections again.
    pub(crate) fn restore(&self) {
        self.mode.send_replace(Mode::Forward);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.cut();
        self.listening.abort();
    }
}

async fn serve(
    mut client: TcpStream,
    route: Arc<Mutex<Route>>,
    mut mode: watch::Receiver<Mode>,
    mut silence: watch::Receiver<ServerSide>,
) {
    let target = route.lock().unwrap().target;
    let Ok(mut server) = TcpStream::connect(("127.0.0.1", target)).await else {
        return;
    };
    for socket in [&client, &server] {
        socket.set_nodelay(true).unwrap(); // as the clients do
    }

    let server_side = tokio::select! {
        biased;
        Ok(()) = silence.changed() => Some(*silence.borrow()),
        server_side = forward(&mut client, &mut server, &route, mode.clone()) => server_side,
    };
    match server_side {
        None => return,
        Some(ServerSide::Closed) => drop(server),
        Some(ServerSide::Open) => {}
    }
    let _ = mode.wait_for(|mode| *mode == Mode::Cut).await;
}

/// Forwards in both directions. Returns `None` when the connection ends, or else the state of the
/// server's side when a planned silence begins.
async fn forward(
    client: &mut TcpStream,
    server: &mut TcpStream,
    route: &Mutex<Route>,
    mut mode: watch::Receiver<Mode>,
) -> Option<ServerSide> {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let current = mode.clone();
    let is_silent = AtomicBool::new(false);
    let requests = async {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            route.lock().unwrap().requests += 1;
            replace(
                &mut buffer[..length],
                &route.lock().unwrap().replaced_in_requests,
            );
            let is_sent =
                |text: &mut &str| String::from_utf8_lossy(&buffer[..length]).contains(*text);
            route.lock().unwrap().expected.take_if(is_sent);
            if route.lock().unwrap().swallowed.take_if(is_sent).is_some() {
                is_silent.store(true, Ordering::SeqCst);
            }
            let silence = route.lock().unwrap().take_silence(&buffer[..length]);
            let is_lost = matches!(silence, Some((Loss::Request(_), _)));
            if !is_lost && to_server.write_all(&buffer[..length]).await.is_err() {
                break;
            }
            if let Some((_, server_side)) = silence {
                return Some(server_side);
            }
        }
        if is_silent.load(Ordering::SeqCst) {
            std::future::pending().await
        }
        None
    };
    let answers = async {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            route.lock().unwrap().answered_bytes += length;
            replace(&mut buffer[..length], &route.lock().unwrap().replaced);
            // An answer that arrives while the connection is being cut must not get through either.
            let muted = *current.borrow() != Mode::Forward || is_silent.load(Ordering::SeqCst);
            if !muted && to_client.write_all(&buffer[..length]).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        server_side = requests => server_side,
        () = answers => None,
        _ = mode.wait_for(|mode| *mode == Mode::Cut) => None,
    }
}

fn replace(bytes: &mut [u8], replacements: &[(Vec<u8>, Vec<u8>)]) {
    for (old, new) in replacements {
        while let Some(at) = bytes.windows(old.len()).position(|at| at == old) {
            bytes[at..at + new.len()].copy_from_slice(new);
        }
    }
}
