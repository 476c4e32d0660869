//! The first Ctrl-C or SIGTERM starts a graceful shutdown, and the second exits at once.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::{exit_code::INTERRUPTED, print::print_note};

/// Signals this close together count as one: a wrapper such as sudo may forward the same Ctrl-C.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// Installs the signal handlers. Returns a token that the first Ctrl-C or SIGTERM cancels.
pub(super) fn stop_on_signal() -> Result<CancellationToken> {
    let listen = |kind| signal(kind).context("listen for signals");
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    // Ignore SIGHUP, so that a closed terminal or a log rotation does not stop the service.
    let mut hangup = listen(SignalKind::hangup())?;
    let stop = CancellationToken::new();
    let cancel = stop.clone();
    tokio::spawn(async move {
        let mut first_signal_at: Option<Instant> = None;
        loop {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => continue,
            }
            match first_signal_at {
                None => {
                    first_signal_at = Some(Instant::now());
                    if !cancel.is_cancelled() {
                        print_note("inboxd: stopping. Press Ctrl-C again to end at once.");
                    }
                    cancel.cancel();
                }
                Some(at) if at.elapsed() > DEBOUNCE => std::process::exit(INTERRUPTED.into()),
                Some(_) => {}
            }
        }
    });
    Ok(stop)
}
