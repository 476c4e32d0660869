//! Defines when a partition has expired. `plan/expire.rs` plans the removal.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{Expiry, OnExpiry, Partition, Safeguards, StoredPolicy};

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
    use crate::service::{fixtures::*, inbox::Policy};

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
    fn a_partition_expires_when_the_retention_has_passed_since_its_end() {
        let partition = Partition::new(partition_name(10), day(10).into());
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
