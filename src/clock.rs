//! The only place that reads the wall clock.

use chrono::{DateTime, Utc};

#[expect(
    clippy::disallowed_methods,
    reason = "everything else takes an instant, or calls this"
)]
pub(crate) fn now() -> DateTime<Utc> {
    Utc::now()
}
