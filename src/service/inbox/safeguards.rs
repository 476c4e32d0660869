//! The settings that protect data from removal, and the comparison of them with a policy.
//!
//! The stored policy can keep less than the operator has in mind: less than the configuration of
//! this process, or less than before a recent change. Both cases are described by [`Safeguards`].

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use super::{Expiry, OnExpiry, Partition, Policy, Settings, StoredPolicy};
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

/// When and how this process removes the partitions of an inbox. Nothing else decides whether a
/// partition has expired.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemovalRules {
    /// `None` if nothing expires.
    pub(crate) retention: Option<Duration>,
    /// The retention of the stored policy alone, which is the same for all processes.
    stored_retention: Option<Duration>,
    pub(crate) delay: Duration,
    pub(crate) on_expiry: OnExpiry,
    /// When one of the stored [`Safeguards`] was last changed.
    pub(crate) changed_at: Option<DateTime<Utc>>,
    /// When a change of the policy last restarted the removal delay.
    pub(crate) restarted_at: Option<DateTime<Utc>>,
    /// That restart does not apply to the partitions that end by this time.
    spared_until: Option<DateTime<Utc>>,
}

impl RemovalRules {
    /// Takes each setting from the stored policy or from the configuration, whichever keeps more.
    /// Only the stored `keep_while` can be evaluated, so nothing expires if the configured one
    /// differs from it.
    pub(crate) fn new(stored: &StoredPolicy, configured: &Safeguards) -> Self {
        let policy = &stored.policy;
        let more = configured.beyond(policy);
        let retention = match more.keep_while {
            Some(_) => None,
            None => more.retention.or(policy.retention),
        };
        let loosening = stored.loosening.as_ref();
        let restarted_at = loosening.map(|loosening| loosening.at);
        Self {
            retention,
            stored_retention: policy.retention,
            delay: more.removal_delay.unwrap_or(policy.removal_delay),
            on_expiry: more.on_expiry.unwrap_or(policy.on_expiry),
            // A stored policy may have recorded only the change that restarted the delay.
            changed_at: stored.changed_at.or(restarted_at),
            restarted_at,
            spared_until: loosening.and_then(|loosening| loosening.spared_until),
        }
    }

    /// The rules of a process that has no configuration.
    pub(super) fn of_stored(stored: &StoredPolicy) -> Self {
        Self::new(stored, &Safeguards::default())
    }

    /// When a partition expires. `None` if it can still get rows, or if nothing expires.
    pub(crate) fn expires_at(&self, partition: &Partition) -> Option<DateTime<Utc>> {
        Some(partition.retained_from? + self.retention?)
    }

    /// Since when the stored policy has let a partition go, even if this process still keeps it.
    /// No removal may depend on this.
    pub(crate) fn expired_by_policy_at(
        &self,
        partition: &Partition,
        now: DateTime<Utc>,
    ) -> Option<DateTime<Utc>> {
        let at = partition.retained_from? + self.stored_retention?;
        (at <= now).then_some(at)
    }

    pub(crate) fn has_expired(&self, partition: &Partition, now: DateTime<Utc>) -> bool {
        self.expires_at(partition).is_some_and(|end| end <= now)
    }

    /// Whether the last restart of the removal delay applies to this partition.
    pub(crate) fn is_restarted(&self, partition: &Partition) -> bool {
        self.spared_until
            .is_none_or(|until| !partition.range.ends_by(until))
    }

    /// What earlier runs have counted towards a partition's removal delay. `None` if they have
    /// counted nothing, or if the delay has been interrupted or restarted since.
    pub(crate) fn counted(&self, partition: &Partition, now: DateTime<Utc>) -> Option<Expiry> {
        let expiry = partition.expiry.filter(|expiry| !expiry.is_interrupted)?;
        // A restart that a wrong clock has dated in the future must not stop removals until then.
        let restart = self
            .restarted_at
            .filter(|at| *at <= now && self.is_restarted(partition));
        let began_after_restart = restart.is_none_or(|at| {
            let since_restart = (expiry.last_seen - at).to_std();
            since_restart.is_ok_and(|since| since >= expiry.lasted)
        });
        began_after_restart.then_some(expiry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    #[test]
    fn each_removal_rule_comes_from_the_side_that_keeps_more() {
        let mut stored = stored_policy();
        stored.policy.keep_while = Some("open".into());
        let rules = |configured: &Safeguards| {
            let rules = RemovalRules::new(&stored, configured);
            (rules.retention, rules.delay, rules.on_expiry)
        };
        let as_stored = (Some(3 * DAY), DAY, OnExpiry::Drop);
        cases! {
            given configured = Safeguards::default();
            check rules(&configured);

            unchanged() => as_stored;
            configured.retention = Some(2 * DAY) => as_stored;
            configured.retention = Some(4 * DAY) => (Some(4 * DAY), DAY, OnExpiry::Drop);
            configured.removal_delay = Some(HOUR) => as_stored;
            configured.removal_delay = Some(2 * DAY) => (Some(3 * DAY), 2 * DAY, OnExpiry::Drop);
            configured.on_expiry = Some(OnExpiry::Keep) => (Some(3 * DAY), DAY, OnExpiry::Keep);
            configured.keep_while = Some("open".into()) => as_stored;
            configured.keep_while = Some("open or failed".into()) => (None, DAY, OnExpiry::Drop);
        }
    }

    #[test]
    fn a_day_expires_when_the_retention_has_passed_since_its_end() {
        let partition = Partition::new(day_name(10), day(10).into());
        let mut stored = stored_policy();
        assert!(!RemovalRules::of_stored(&stored).has_expired(&partition, at(13, 23)));
        assert!(RemovalRules::of_stored(&stored).has_expired(&partition, at(14, 0)));
        stored.policy = Policy::unknown();
        assert!(!RemovalRules::of_stored(&stored).has_expired(&partition, at(31, 0)));
    }

    #[test]
    fn a_configuration_never_makes_a_policy_remove_more() {
        let configured = Safeguards {
            retention: Some(DAY),
            on_expiry: Some(OnExpiry::Drop),
            ..Safeguards::default()
        };
        let mut stored = stored_policy();
        stored.policy.on_expiry = OnExpiry::Keep;
        assert!(configured.beyond(&stored.policy).is_empty());
        stored.policy.retention = None;
        assert_eq!(RemovalRules::new(&stored, &configured).retention, None);
    }
}
