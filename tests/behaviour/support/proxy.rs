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

struct Route {
    target: u16,
    swallowed: Option<&'static str>,
    replaced: Vec<(Vec<u8>, Vec<u8>)>,
    requests: u64,
}

/// Listens on a port of its own until it is dropped.
pub(crate) struct Proxy {
    pub(crate) port: u16,
    mode: watch::Sender<Mode>,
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
            replaced: Vec::new(),
            requests: 0,
        }));
        let shared = route.clone();
        let listening = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, shared.clone(), follow.clone()));
            }
        });
        Self {
            port,
            mode,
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

    /// Forwards new connections to another port, as a changed DNS record does.
    pub(crate) fn redirect(&self, target: u16) {
        self.route.lock().unwrap().target = target;
    }

    /// Replaces bytes in short answers by as many others, such as the server's own address.
    pub(crate) fn replace_in_answers(&self, old: Vec<u8>, new: Vec<u8>) {
        self.route.lock().unwrap().replaced.push((old, new));
    }

    /// How many requests have passed. Those that a client has sent together count as one.
    pub(crate) fn requests(&self) -> u64 {
        self.route.lock().unwrap().requests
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

async fn forward(client: TcpStream, route: Arc<Mutex<Route>>, mut mode: watch::Receiver<Mode>) {
    let target = route.lock().unwrap().target;
    let Ok(server) = TcpStream::connect(("127.0.0.1", target)).await else {
        return;
    };
    for socket in [&client, &server] {
        socket.set_nodelay(true).unwrap(); // as the clients do
    }
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let current = mode.clone();
    let is_silent = AtomicBool::new(false);
    let requests = async {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            route.lock().unwrap().requests += 1;
            let is_sent =
                |text: &mut &str| String::from_utf8_lossy(&buffer[..length]).contains(*text);
            if route.lock().unwrap().swallowed.take_if(is_sent).is_some() {
                is_silent.store(true, Ordering::SeqCst);
            }
            if to_server.write_all(&buffer[..length]).await.is_err() {
                break;
            }
        }
        if is_silent.load(Ordering::SeqCst) {
            std::future::pending().await
        }
    };
    let answers = async {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            for (old, new) in &route.lock().unwrap().replaced {
                while let Some(at) = buffer[..length].windows(old.len()).position(|at| at == old) {
                    buffer[at..at + new.len()].copy_from_slice(new);
                }
            }
            // An answer that arrives while the connection is being cut must not get through either.
            let muted = *current.borrow() != Mode::Forward || is_silent.load(Ordering::SeqCst);
            if !muted && to_client.write_all(&buffer[..length]).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        _ = requests => {}
        () = answers => {}
        _ = mode.wait_for(|mode| *mode == Mode::Cut) => {}
    }
}
