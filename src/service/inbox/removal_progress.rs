//! What runs record about an expired partition until they remove it. `removal_rules.rs` defines
//! when it expires.

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

/// How long a partition has been expired, as seen by consecutive maintenance runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Expiry {
    /// The partition may be removed once this time reaches the policy's `removal_delay`.
    #[serde(with = "crate::service::duration")]
    pub(crate) lasted: Duration,
    pub(crate) last_seen: DateTime<Utc>,
    /// Whether a hold or the configuration of a process has kept the partition, so that `lasted`
    /// no longer counts.
    #[serde(default, rename = "was_held")]
    pub(crate) is_interrupted: bool,
    #[serde(default, rename = "allowance")]
    pub(crate) grace_period: GracePeriod,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stuck: Option<Stuck>,
}

/// The period in which runs have been unable to remove a due partition. See `plan/stuck.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Stuck {
    pub(crate) since: DateTime<Utc>,
    pub(crate) last_seen: DateTime<Utc>,
}

/// What gives an expired partition more time before it is overdue. See `plan/overdue.rs`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct GracePeriod {
    /// The first release of its holds since the partition expired.
    pub(crate) released_at: Option<DateTime<Utc>>,
    /// The first end of a pause since the partition expired.
    pub(crate) resumed_at: Option<DateTime<Utc>>,
    /// The first change of the policy since the partition expired.
    pub(crate) changed_at: Option<DateTime<Utc>>,
    /// The longest time between two runs that may remove the partition.
    #[serde(with = "crate::service::duration")]
    pub(crate) run_interval: Duration,
}

impl Expiry {
    pub(crate) fn new(lasted: Duration, last_seen: DateTime<Utc>) -> Self {
        Self {
            lasted,
            last_seen,
            is_interrupted: false,
            grace_period: GracePeriod::default(),
            stuck: None,
        }
    }

    /// The record of a partition whose removal delay has to start again.
    pub(crate) fn interrupted(at: DateTime<Utc>) -> Self {
        Self {
            is_interrupted: true,
            ..Self::new(Duration::ZERO, at)
        }
    }
}
