//! Pauses between attempts. They are random, so that consumers which failed together do not return
//! together.

use std::time::Duration;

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

    /// The pause after a number of failures: between half of a limit and the limit, which doubles.
    pub(super) fn after(self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let half = self.first.saturating_mul(factor).min(self.longest) / 2;
        half + half.mul_f64(fastrand::f64())
    }
}
