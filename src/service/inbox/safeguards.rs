//! The settings that protect data from removal, and the comparison of them with a policy.
//!
//! The stored policy can keep less than the operator has in mind: less than the configuration of
//! this process, or less than before a recent change. Both cases are described by [`Safeguards`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{OnExpiry, Policy, Settings};
use crate::service::duration;

/// Values for the four settings that decide what is removed. A missing one protects nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Safeguards {
    /// Existing inboxes have stored this value as `from`.
    #[serde(rename = "from", with = "duration")]
    pub(crate) retention: Option<Duration>,
    #[serde(with = "duration", skip_serializing_if = "Option::is_none")]
    pub(crate) removal_delay: Option<Duration>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keep_while: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) on_expiry: Option<OnExpiry>,
}

impl Safeguards {
    pub(crate) fn of_settings(settings: &Settings) -> Self {
        Self {
            retention: settings.retention,
            removal_delay: settings.removal_delay,
            keep_while: settings.condition().map(String::from),
            on_expiry: settings.on_expiry,
        }
    }

    pub(crate) fn of_policy(policy: &Policy) -> Self {
        Self {
            retention: policy.retention,
            removal_delay: Some(policy.removal_delay),
            keep_while: policy.keep_while.clone(),
            on_expiry: Some(policy.on_expiry),
        }
    }

    /// Like [`Self::of_policy`], but an unknown retention, which removes nothing, is the longest.
    pub(super) fn kept_by(policy: &Policy) -> Self {
        Self {
            retention: policy.retention.or(Some(Duration::MAX)),
            ..Self::of_policy(policy)
        }
    }

    /// The values of the `old` policy that keep more than those of the `new` one. A shorter removal
    /// delay does not count: it has to take effect at once, so that it can free a full disk.
    pub(super) fn lost_by_change(old: &Policy, new: &Policy) -> Self {
        Self {
            removal_delay: None,
            ..Self::of_policy(old).beyond(new)
        }
    }

    /// Returns only the values that keep more than the policy does. Two conditions cannot be
    /// compared, so a `keep_while` keeps more whenever it differs from the policy's.
    pub(crate) fn beyond(&self, policy: &Policy) -> Self {
        // Without a retention, the policy removes nothing.
        let Some(retention) = policy.retention else {
            return Self::default();
        };
        let has_other_condition = self.keep_while != policy.keep_while;
        Self {
            retention: self.retention.filter(|own| *own > retention),
            removal_delay: self.removal_delay.filter(|own| *own > policy.removal_delay),
            keep_while: self.keep_while.clone().filter(|_| has_other_condition),
            on_expiry: self
                .on_expiry
                .filter(|own| *own == OnExpiry::Keep && policy.on_expiry == OnExpiry::Drop),
        }
    }

    /// Fills each missing value from `fallback`.
    pub(super) fn or(self, fallback: Self) -> Self {
        Self {
            retention: self.retention.or(fallback.retention),
            removal_delay: self.removal_delay.or(fallback.removal_delay),
            keep_while: self.keep_while.or(fallback.keep_while),
            on_expiry: self.on_expiry.or(fallback.on_expiry),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
