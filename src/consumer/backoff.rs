//! Pauses between attempts. They are random, so that consumers which failed together do not return
//! together.

use std::time::Duration;

#[cfg(any(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
/// The pause after a number of failures: between half of a limit and the limit, which doubles from
/// 200 ms to 10 s.
pub(super) fn after_failures(failures: u32) -> Duration {
    let limit = Duration::from_millis(100 << failures.clamp(1, 7)).min(Duration::from_secs(10));
    limit / 2 + jitter(limit / 2)
}

/// A random duration below a limit.
pub(super) fn jitter(limit: Duration) -> Duration {
    limit.mul_f64(fastrand::f64())
}
