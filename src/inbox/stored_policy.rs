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
    /// See [`marker::VERSION`].
    #[serde(default)]
    pub(crate) version: u32,
    /// The key of the inbox in the control schema.
    pub(crate) id: Uuid,
    /// The name at the last run. `create table … (like inbox including all)` copies the comment.
    pub(crate) table: QualifiedName,
    pub(crate) key: Vec<Identifier>,
    /// The number of further unique keys that the table had when it was adopted.
    pub(crate) other_keys: usize,
    pub(crate) policy: Policy,
    /// For each consumer role, the last role that was seen to log in with its privileges.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) logins: BTreeMap<Identifier, Identifier>,
    /// The publications whose readers cope with the inbox, as an operator has confirmed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) acknowledged_publications: BTreeSet<Identifier>,
    pub(crate) shortened: Option<Shortened>,
    /// The end of the latest removed day of a UUIDv7 inbox. No earlier day is created again.
    pub(crate) removed_until: Bound,
}

/// The last time that the retention became shorter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Shortened {
    #[serde(with = "crate::duration")]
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

    /// Whether the values are in range. Somebody may have edited them.
    pub(crate) fn is_valid(&self) -> bool {
        let former = Policy {
            retention: self.shortened.map(|was| was.from),
            ..Policy::default()
        };
        self.version <= marker::VERSION
            && self.policy.out_of_range().is_empty()
            && former.out_of_range().is_empty()
    }

    /// Applies explicit settings, and records a shorter retention for the verdict.
    pub(crate) fn change(&mut self, settings: &Settings, now: DateTime<Utc>) {
        let changed = self.policy.with(settings);
        if let (Some(old), Some(new)) = (self.policy.retention, changed.retention)
            && old != new
        {
            // A correction within the delay is compared with the retention before the mistake.
            let recent = self
                .shortened
                .filter(|last| now < last.at + self.policy.removal_delay);
            let from = recent.map_or(old, |last| last.from);
            self.shortened = (new < from).then_some(Shortened { from, at: now });
        }
        self.policy = changed;
    }

    /// The comment that stores this, and keeps the user's part of the present one.
    pub(crate) fn to_comment(&self, present: Option<&str>) -> String {
        let ours = marker::encode(self);
        [marker::users_lines(present), vec![&ours]]
            .concat()
            .join("\n")
    }
}
