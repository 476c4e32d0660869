//! Exponential backoff with jitter, so that consumers that failed together do not retry together.

use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub(super) struct Backoff {
    pub(super) first: Duration,
    pub(super) longest: Duration,
}

impl Backoff {
    /// Returns a random pause of 50 to 100% of a limit. The limit doubles with each failure.
    pub(super) fn pause_after(self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let limit = self.first.saturating_mul(factor).min(self.longest);
        let half = limit / 2;
        half + half.mul_f64(fastrand::f64())
    }
}
