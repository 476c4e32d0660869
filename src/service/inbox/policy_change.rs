//! Changes the policy of an inbox in memory, and remembers a change that lets more data go.

use chrono::{DateTime, Utc};

use super::{Bound, Inbox, Loosening, Partition, RemovalRules, Safeguards, Settings, Stage};

impl Inbox {
    /// Applies settings to the policy, in memory. If that lets more data go, it records the change,
    /// which restarts the removal delay and causes a warning.
    pub(crate) fn change_policy(&mut self, settings: &Settings, now: DateTime<Utc>) {
        let changed = settings.apply_to(self.policy());
        let given_up = Safeguards::lost_by_change(self.policy(), &changed);
        if !given_up.is_empty() {
            let spared_until = self.end_of_spared_partitions(&given_up, now);
            self.stored.loosening = Some(Loosening {
                // While an earlier change is still a warning, compare with the values before it.
                former: self.safeguards_given_up().or(given_up),
                at: now,
                spared_until,
                partitions: Some(self.count_partitions_between(spared_until, now)),
            });
        }
        if Safeguards::of_policy(&changed) != Safeguards::of_policy(self.policy()) {
            self.stored.changed_at = Some(now);
        }
        self.stored.policy = changed;
    }

    /// The end of the partitions whose removal delay continues when the policy gives up these
    /// values. A shorter retention spares those that have expired already. Other changes spare
    /// none.
    fn end_of_spared_partitions(
        &self,
        given_up: &Safeguards,
        now: DateTime<Utc>,
    ) -> Option<DateTime<Utc>> {
        if given_up.keep_while.is_some() || given_up.on_expiry.is_some() {
            return None;
        }
        let former = RemovalRules::of_stored(&self.stored);
        // The new restart replaces the last one, so it must include what no run has applied yet.
        let awaits_restart = |partition: &Partition| {
            partition
                .expiry
                .is_some_and(|expiry| !expiry.is_interrupted)
                && former.counted(partition, now).is_none()
        };
        let spared = self.partitions.iter().take_while(|partition| {
            former.has_expired(partition, now) && !awaits_restart(partition)
        });
        spared.last()?.range.to.instant()
    }

    /// The former values that kept more than the policy does now. There are none once a partition
    /// that the change affects has been removed, or an operator has acknowledged the change.
    pub(crate) fn safeguards_given_up(&self) -> Safeguards {
        let Some(loosening) = &self.stored.loosening else {
            return Safeguards::default();
        };
        let left = self.count_partitions_between(loosening.spared_until, loosening.at);
        match loosening.partitions {
            Some(affected) if left >= affected && left > 0 => {
                loosening.former.beyond(self.policy())
            }
            Some(_) | None => Safeguards::default(),
        }
    }

    /// Counts the partitions that end after `from`, and have begun by `to`.
    fn count_partitions_between(&self, from: Option<DateTime<Utc>>, to: DateTime<Utc>) -> usize {
        self.partitions
            .iter()
            .filter(|partition| partition.stage != Stage::Gone)
            .filter(|partition| from.is_none_or(|from| !partition.range.ends_by(from)))
            .filter(|partition| partition.range.from <= Bound::At(to))
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{fixtures::*, inbox::OnExpiry};

    fn retain_for(inbox: &mut Inbox, days: u32) {
        let settings = Settings {
            retention: Some(days * DAY),
            ..Settings::default()
        };
        inbox.change_policy(&settings, at(22, 12));
    }

    #[test]
    fn a_shorter_retention_is_reported_until_it_is_corrected_or_has_removed_a_partition() {
        let mut from_3_to_2 = Facts::guarded().inbox();
        retain_for(&mut from_3_to_2, 2);
        cases! {
            given inbox = from_3_to_2.clone();
            check inbox.safeguards_given_up().retention;

            unchanged() => Some(3 * DAY);
            retain_for(&mut inbox, 2) => Some(3 * DAY);
            retain_for(&mut inbox, 1) => Some(3 * DAY);
            retain_for(&mut inbox, 3) => None;
            { retain_for(&mut inbox, 5); retain_for(&mut inbox, 4) } => Some(5 * DAY);
            { inbox.partitions.pop(); } => Some(3 * DAY);
            { inbox.partitions.remove(1); } => None;
            { inbox.partitions.drain(..2); retain_for(&mut inbox, 1) } => Some(2 * DAY);
            // Partition 18 had expired before the change, so its removal is routine.
            { inbox.partitions.remove(0); } => Some(3 * DAY);
        }
    }

    #[test]
    fn only_a_change_that_lets_more_data_go_restarts_the_removal_delay() {
        let restarts_delay = |settings: &Settings| {
            let mut inbox = Facts::guarded().inbox();
            inbox.stored.policy.keep_while = Some("open".into());
            inbox.stored.policy.on_expiry = OnExpiry::Keep;
            inbox.change_policy(settings, at(22, 12));
            inbox.removal_rules().restarted_at.is_some()
        };
        cases! {
            given settings = Settings::default();
            check restarts_delay(&settings);

            settings.ahead = Some(1) => false;
            settings.retention = Some(4 * DAY) => false;
            settings.removal_delay = Some(HOUR) => false;
            settings.keep_while = Some("open".into()) => false;
            settings.retention = Some(2 * DAY) => true;
            settings.keep_while = Some("open or failed".into()) => true;
            settings.keep_while = Some(String::new()) => true;
            settings.on_expiry = Some(OnExpiry::Drop) => true;
        }
    }

    #[test]
    fn only_a_change_of_a_safeguard_is_dated() {
        cases! {
            given settings = Settings::default();
            check {
                let mut inbox = Facts::guarded().inbox();
                inbox.change_policy(&settings, at(22, 12));
                inbox.stored.changed_at
            };

            settings.ahead = Some(9) => None;
            settings.retention = Some(4 * DAY) => Some(at(22, 12));
        }
    }
}
