//! Exponential backoff with jitter, so that consumers that failed together do not retry together.

use std::time::Duration;

/// Waits are capped at one year, so that adding one to the current time cannot overflow.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(365 * 24 * 3_600);

#[derive(Debug, Clone, Copy)]
pub(super) struct Backoff {
    pub(super) first: Duration,
    pub(super) longest: Duration,
}

impl Backoff {
    pub(super) const DEFAULT: Self = Self {
        first: Duration::from_millis(200),
        longest: Duration::from_secs(10),
    };

    /// Returns a random pause of 50 to 100% of a limit. The limit doubles with each failure.
    pub(super) fn pause_after(self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let limit = self.first.saturating_mul(factor).min(self.longest);
        let half = limit / 2;
        half + half.mul_f64(fastrand::f64())
    }
}
