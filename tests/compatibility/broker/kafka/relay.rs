//! A proxy in front of a single broker that understands just enough of Kafka's protocol to show
//! the requests, and to imitate other brokers.

use std::sync::{Arc, Mutex};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_util::task::AbortOnDropHandle;

use super::*;

const FETCH: u8 = 1;
pub(super) const LIST_OFFSETS: u8 = 2;
const METADATA: u8 = 3;
const API_VERSIONS: u8 = 18;
pub(super) const OFFSET_FOR_LEADER_EPOCH: u8 = 23;

/// The newest versions that Kafka 2.0 has of the requests that concern epochs and topic ids.
const OLD_VERSIONS: [(u8, u8); 4] = [
    (FETCH, 8),
    (LIST_OFFSETS, 3),
    (METADATA, 6),
    (OFFSET_FOR_LEADER_EPOCH, 1),
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Imitation {
    #[default]
    Nothing,
    /// A broker that reports neither leader epochs nor topic ids.
    OldBroker,
    /// The only broker just after it was frozen. It has declared itself dead, and lists no broker.
    FencedBroker,
    /// A broker that takes a while to find an offset.
    SlowLookups,
}

#[derive(Default)]
struct State {
    imitation: Imitation,
    requests: Vec<Vec<u8>>,
}

pub(super) struct Relay {
    state: Arc<Mutex<State>>,
    _listening: AbortOnDropHandle<()>,
}

impl Relay {
    /// Makes the consumers of this test connect through a new relay.
    pub(super) async fn start(broker: &mut Kafka, target: u16, imitation: Imitation) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        broker.config.set("bootstrap.servers", address.to_string());

        let state = Arc::<Mutex<State>>::default();
        state.lock().unwrap().imitation = imitation;
        let shared = Arc::clone(&state);
        let listening = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, target, Arc::clone(&shared)));
            }
        });
        Self {
            state,
            _listening: AbortOnDropHandle::new(listening),
        }
    }

    pub(super) fn imitate(&self, imitation: Imitation) {
        self.state.lock().unwrap().imitation = imitation;
    }

    /// The requests of this kind so far, each without its length.
    pub(super) fn requests(&self, kind: u8) -> Vec<Vec<u8>> {
        let all = &self.state.lock().unwrap().requests;
        all.iter().filter(|it| it[1] == kind).cloned().collect()
    }
}

async fn serve(client: TcpStream, target: u16, state: Arc<Mutex<State>>) -> Option<()> {
    let server = TcpStream::connect(("127.0.0.1", target)).await.ok()?;
    let port = client.local_addr().ok()?.port();
    for socket in [&client, &server] {
        socket.set_nodelay(true).ok()?;
    }
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();

    // A broker answers the requests of a connection in their order.
    let (asked, mut kinds) = mpsc::unbounded_channel();
    let requests = async {
        loop {
            let request = read_frame(&mut from_client).await?;
            asked.send(request[1]).ok()?;
            write_frame(&mut to_server, &request).await?;
            state.lock().unwrap().requests.push(request);
        }
    };
    let answers = async {
        loop {
            let mut answer = read_frame(&mut from_server).await?;
            let (kind, imitation) = (kinds.recv().await?, state.lock().unwrap().imitation);
            replace_port(&mut answer, target, port);
            match (imitation, kind) {
                (Imitation::OldBroker, API_VERSIONS) => lower_versions(&mut answer),
                (Imitation::FencedBroker, METADATA) => remove_broker(&mut answer),
                (Imitation::SlowLookups, LIST_OFFSETS) => sleep(Duration::from_millis(200)).await,
                _ => {}
            }
            write_frame(&mut to_client, &answer).await?;
        }
    };
    tokio::select! {
        end = requests => end,
        end = answers => end,
    }
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut frame = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut frame).await.ok()?;
    Some(frame)
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> Option<()> {
    let length = (frame.len() as u32).to_be_bytes();
    stream.write_all(&[&length, frame].concat()).await.ok()
}

fn replace_port(answer: &mut [u8], old: u16, new: u16) {
    let address = |port: u16| [&b"127.0.0.1\0\0"[..], &port.to_be_bytes()].concat();
    let (old, new) = (address(old), address(new));
    while let Some(at) = answer.windows(old.len()).position(|bytes| bytes == old) {
        answer[at..at + new.len()].copy_from_slice(&new);
    }
}

/// The answer has a header and an error code of 6 bytes, the length of its list plus one, and 7
/// bytes for each kind of request.
fn lower_versions(answer: &mut [u8]) {
    let count = usize::from(answer[6]) - 1;
    for entry in answer[7..].chunks_exact_mut(7).take(count) {
        if let Some((_, newest)) = OLD_VERSIONS.iter().find(|(kind, _)| *kind == entry[1]) {
            (entry[3], entry[5]) = (entry[3].min(*newest), *newest);
        }
    }
}

/// The answer has a header and a throttle time of 9 bytes, the number of brokers plus one, and 20
/// bytes for a broker.
fn remove_broker(answer: &mut Vec<u8>) {
    assert_eq!(answer[9], 2);
    answer.splice(9..30, [1]);
}
