//! The first Ctrl-C or SIGTERM starts a graceful shutdown, and the second exits at once.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::{exit_code::INTERRUPTED, print::print_note};

/// Signals this close together count as one: a wrapper such as sudo may forward the same Ctrl-C.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// Installs the signal handlers. Returns a token that the first Ctrl-C or SIGTERM cancels.
pub(super) fn stop_on_signal() -> Result<CancellationToken> {
    let listen = |kind| signal(kind).context("could not install the signal handlers");
    let signals = Signals {
        interrupt: listen(SignalKind::interrupt())?,
        terminate: listen(SignalKind::terminate())?,
        hangup: listen(SignalKind::hangup())?,
    };
    let stop = CancellationToken::new();
    tokio::spawn(stop_then_exit(signals, stop.clone()));
    Ok(stop)
}

/// Cancels `stop` at the first signal, and ends the process at the second.
async fn stop_then_exit(mut signals: Signals, stop: CancellationToken) {
    signals.wait_for_stop().await;
    let first_signal_at = Instant::now();
    if !stop.is_cancelled() {
        print_note("inboxd: stopping. Press Ctrl-C again to exit immediately.");
    }
    stop.cancel();

    loop {
        signals.wait_for_stop().await;
        if first_signal_at.elapsed() > DEBOUNCE {
            std::process::exit(INTERRUPTED.into());
        }
    }
}

struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    /// Waits for the next Ctrl-C or SIGTERM.
    async fn wait_for_stop(&mut self) {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return,
                _ = self.terminate.recv() => return,
                // Neither a closed terminal nor a log rotation may stop the service.
                _ = self.hangup.recv() => tracing::info!(
                    "SIGHUP is ignored. To apply a changed configuration, check it with \
                     `inboxd plan`, and restart the service"
                ),
            }
        }
    }
}
