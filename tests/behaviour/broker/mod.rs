//! The consumer for brokers, with a source in memory. `tests/compatibility` has the real brokers.

mod batches;
mod health;
mod names;
mod pause;
mod rules;
mod silence;
mod slowness;
mod telemetry;

use crate::support::broker::*;

/// Writes this thread's log to the returned file, until the second value is dropped.
fn capture_log() -> (tempfile::NamedTempFile, impl Sized) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(log.reopen().unwrap());
    // With only one subscriber, an event that another test's thread meets first stays disabled.
    let second = tracing::Dispatch::new(tracing_subscriber::registry());
    let default = tracing::subscriber::set_default(subscriber.finish());
    (log, (default, second))
}
