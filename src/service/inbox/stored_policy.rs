//! The identity and the policy of an inbox, as they are stored with its table.
//!
//! They are the last line of the comment on the column by which the table is partitioned.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Bound, Identifier, Policy, QualifiedName, Settings, marker};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredPolicy {
    /// The version of this JSON format. See [`marker::VERSION`].
    pub(crate) version: u32,
    /// Identifies the inbox in the tables of the schema `inboxd`, even after a rename.
    pub(crate) id: Uuid,
    /// The table's name at the last run. It reveals a rename, or a copy of this comment by `create
    /// table … (like inbox including all)`.
    pub(crate) table: QualifiedName,
    pub(crate) key: Vec<Identifier>,
    /// How many unique indexes the table had, besides the message key, when it became an inbox.
    pub(crate) other_keys: usize,
    pub(crate) policy: Policy,
    /// For each consumer role, a member that could log in, to notice if it loses that access.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) logins: BTreeMap<Identifier, Identifier>,
    /// The publications that an operator has confirmed as safe, so inboxd does not warn about them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) acknowledged_publications: BTreeSet<Identifier>,
    pub(crate) shortened: Option<Shortened>,
    /// In a UUIDv7 inbox, the end of the newest removed partition. No earlier partition is created
    /// again, because it would be empty and accept duplicates.
    pub(crate) removed_until: Bound,
}

/// When the retention was last shortened, and its value before that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Shortened {
    #[serde(with = "crate::service::duration")]
    pub(crate) from: Duration,
    pub(crate) at: DateTime<Utc>,
}

impl StoredPolicy {
    pub(crate) fn new(id: Uuid, table: QualifiedName, policy: Policy) -> Self {
        Self {
            version: marker::VERSION,
            id,
            table,
            policy,
            key: Vec::new(),
            other_keys: 0,
            logins: BTreeMap::new(),
            acknowledged_publications: BTreeSet::new(),
            shortened: None,
            removed_until: Bound::Min,
        }
    }

    /// Whether the stored values are in range. Somebody may have edited the comment by hand.
    pub(crate) fn is_valid(&self) -> bool {
        // The retention before it was shortened must be in range too.
        let former = Policy {
            retention: self.shortened.map(|shortened| shortened.from),
            ..Policy::default()
        };
        self.version <= marker::VERSION
            && self.policy.out_of_range().is_empty()
            && former.out_of_range().is_empty()
    }

    /// Applies settings to the policy. A shorter retention is recorded, so health checks can warn.
    pub(crate) fn change(&mut self, settings: &Settings, now: DateTime<Utc>) {
        let changed = settings.apply_to(&self.policy);
        if let (Some(old), Some(new)) = (self.policy.retention, changed.retention)
            && old != new
        {
            // If the retention was already shortened within `removal_delay`, compare with its
            // original value. Correcting a mistake then clears the warning.
            let recent = self
                .shortened
                .filter(|last| now < last.at + self.policy.removal_delay);
            let from = recent.map_or(old, |last| last.from);
            self.shortened = (new < from).then_some(Shortened { from, at: now });
        }
        self.policy = changed;
    }

    /// Builds the column comment: the user's lines of the `existing` comment, then the policy.
    pub(crate) fn to_comment(&self, existing: Option<&str>) -> String {
        let ours = marker::encode(self);
        let mut lines = marker::users_lines(existing);
        lines.push(&ours);
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::example::*;

    fn retain_for(stored: &mut StoredPolicy, days: u32, now: DateTime<Utc>) {
        let settings = Settings {
            retention: Some(days * DAY),
            ..Settings::default()
        };
        stored.change(&settings, now);
    }

    fn shortened(days: u32, at: DateTime<Utc>) -> Option<Shortened> {
        let from = days * DAY;
        Some(Shortened { from, at })
    }

    #[test]
    fn a_shorter_retention_is_recorded_until_it_is_corrected() {
        let mut from_3_to_2 = stored_policy();
        retain_for(&mut from_3_to_2, 2, at(22, 0));
        cases! {
            given stored = from_3_to_2.clone();
            check stored.shortened;

            unchanged() => shortened(3, at(22, 0));
            retain_for(&mut stored, 2, at(22, 1)) => shortened(3, at(22, 0));
            retain_for(&mut stored, 1, at(22, 1)) => shortened(3, at(22, 1));
            retain_for(&mut stored, 1, at(23, 0)) => shortened(2, at(23, 0));
            retain_for(&mut stored, 3, at(22, 1)) => None;
            retain_for(&mut stored, 4, at(22, 1)) => None;
        }
    }

    #[test]
    fn a_stored_policy_with_a_value_out_of_range_is_not_valid() {
        cases! {
            given stored = stored_policy();
            check stored.is_valid();

            unchanged() => true;
            stored.version += 1 => false;
            stored.policy.ahead = 0 => false;
            stored.shortened = shortened(9999, at(22, 0)) => false;
        }
    }

    #[test]
    fn the_users_lines_of_the_comment_are_kept() {
        let stored = stored_policy();
        let comment = stored.to_comment(Some("Managed by inboxd: {}\nThe day of the insert"));

        assert!(comment.starts_with("The day of the insert\nManaged by inboxd: {"));
        assert_eq!(marker::decode(&comment), Some(stored));
    }
}
