//! PostgreSQL servers, clocks and processes for the tests. Nothing started here outlives the test
//! process.

#![allow(
    dead_code,
    unused_imports,
    reason = "each test binary uses a part of this"
)]

pub(crate) mod broker;
mod clock;
pub(crate) mod comparison;
pub(crate) mod consumer;
mod database;
pub(crate) mod docs;
pub(crate) mod filter;
pub(crate) mod gate;
pub(crate) mod inbox;
pub(crate) mod indexes;
mod pgbouncer;
pub(crate) mod postgres;
mod process;
mod program;
mod proxy;
pub(crate) mod rabbitmq;
pub(crate) mod scenario;
pub(crate) mod shards;
pub(crate) mod standby;
pub(crate) mod traffic;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub(crate) use clock::Clock;
pub(crate) use database::Database;
pub(crate) use pgbouncer::Pgbouncer;
pub(crate) use postgres::{Server, database, programs};
pub(crate) use process::{Process, signal};
pub(crate) use program::{ADMIN_TOKEN, Output, Program, Service, inboxd, serve_new_inbox};
pub(crate) use proxy::{Loss, Proxy, ServerSide};

/// How long a test waits for something that should take a moment, on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Repeats `attempt` until it returns a value. Panics with `what` after [`PATIENCE`].
pub(crate) async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(start.elapsed() < PATIENCE, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The seed of a test's random cases. `.cargo/config.toml` sets it unless the caller does.
pub(crate) fn seed() -> u64 {
    std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap())
}

/// The standard output of a process. Panics with all of its output unless it has succeeded.
#[track_caller]
pub(crate) fn succeeded(output: std::process::Output) -> String {
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{stdout}{stderr}");
    stdout.into_owned()
}

/// A TCP port on which nothing listens, outside the range that the system gives to outgoing
/// connections. No port is returned twice, because its first user may not listen yet.
pub(crate) fn free_port() -> u16 {
    static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let free = |port: &u16| {
        TAKEN.lock().unwrap().insert(*port) && TcpListener::bind(("127.0.0.1", *port)).is_ok()
    };
    let mut candidates = std::iter::repeat_with(|| rand::random_range(20_000..30_000)).take(100);
    candidates.find(free).expect("a free port")
}
