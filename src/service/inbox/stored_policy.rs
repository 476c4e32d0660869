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

use super::{Bound, Identifier, OnExpiry, Policy, QualifiedName, Safeguards, marker};
use crate::service::duration;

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
    #[serde(with = "StoredForm")]
    pub(crate) policy: Policy,
    /// For each consumer role, a member that could log in, to notice if it loses that access.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) logins: BTreeMap<Identifier, Identifier>,
    /// The publications that an operator has confirmed as safe, so inboxd does not warn about them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) acknowledged_publications: BTreeSet<Identifier>,
    /// The unique indexes that an operator has confirmed are not meant to widen the message key.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) acknowledged_indexes: BTreeSet<Identifier>,
    /// It is stored as `shortened`, whichever of the settings has changed.
    #[serde(rename = "shortened")]
    pub(crate) loosening: Option<Loosening>,
    /// When one of the [`Safeguards`] of the policy was last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changed_at: Option<DateTime<Utc>>,
    /// In a UUIDv7 inbox, the end of the newest removed partition. No earlier partition is created
    /// again, because it would be empty and accept duplicates.
    pub(crate) removed_until: Bound,
}

/// A [`Policy`] as it is stored. An unknown setting may be a safeguard, and makes it unreadable.
#[derive(Deserialize, Serialize)]
#[serde(remote = "Policy", deny_unknown_fields)]
struct StoredForm {
    #[serde(with = "duration")]
    retention: Option<Duration>,
    ahead: u16,
    on_expiry: OnExpiry,
    #[serde(with = "duration")]
    removal_delay: Duration,
    consumer_roles: Vec<Identifier>,
    partition_schema: Identifier,
    keep_while: Option<String>,
}

/// The last change of the policy that has let more data go.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Loosening {
    /// The values that the change has given up.
    #[serde(flatten)]
    pub(crate) former: Safeguards,
    pub(crate) at: DateTime<Utc>,
    /// The change does not affect the partitions that end by this time, because it has only
    /// shortened the retention, and they had expired already. `None` if it affects all partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spared_until: Option<DateTime<Utc>>,
    /// How many affected partitions had begun at the time of the change. If fewer exist now, one
    /// of them has been removed. `None` once an operator has acknowledged the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) partitions: Option<usize>,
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
            acknowledged_indexes: BTreeSet::new(),
            loosening: None,
            changed_at: None,
            removed_until: Bound::Min,
        }
    }

    /// What a new inbox inherits from this copy in a record. That excludes the consumer roles,
    /// because other roles can edit a record, and must not gain access through it.
    pub(crate) fn inherited(&self) -> Self {
        let mut stored = self.clone();
        stored.policy.consumer_roles.clear();
        stored
    }

    /// Whether the stored values are in range. Somebody may have edited the comment by hand.
    pub(crate) fn is_valid(&self) -> bool {
        self.version <= marker::VERSION && self.policy.out_of_range().is_empty()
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
    use crate::service::fixtures::*;

    #[test]
    fn a_shortened_retention_keeps_its_stored_form() {
        let stored = r#"{"from":"3days","at":"2027-03-01T12:00:00Z"}"#;
        let loosening: Loosening = serde_json::from_str(stored).unwrap();
        assert_eq!(loosening.former.retention, Some(3 * DAY));
        assert_eq!(serde_json::to_string(&loosening).unwrap(), stored);
    }

    #[test]
    fn a_retention_is_stored_in_days_and_also_read_in_months() {
        let mut stored = stored_policy();
        stored.policy.retention = Some(90 * DAY);
        let comment = stored.to_comment(None);
        assert!(comment.contains(r#""retention":"90days""#));

        let in_months = comment.replace("90days", "2months 29days 2h 52m 48s");
        assert_eq!(marker::decode(&in_months), Some(stored));
    }

    #[test]
    fn a_stored_policy_with_a_value_out_of_range_is_not_valid() {
        cases! {
            given stored = stored_policy();
            check stored.is_valid();

            unchanged() => true;
            stored.version += 1 => false;
            stored.policy.ahead = 0 => false;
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
