//! The policy of an inbox, and the settings that change it. A missing setting means "as stored".

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use super::{Identifier, Partition};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Policy {
    /// How long a message is remembered, at least. `None` if it is unknown: nothing expires then.
    #[serde(with = "crate::duration")]
    pub(crate) retention: Option<Duration>,
    /// The number of days after today that have a partition.
    pub(crate) ahead: u16,
    pub(crate) on_expiry: OnExpiry,
    /// How long an expired partition stays attached, and still deduplicates.
    #[serde(with = "crate::duration")]
    pub(crate) removal_delay: Duration,
    pub(crate) consumer_roles: Vec<Identifier>,
    pub(crate) maintenance: Maintenance,
    pub(crate) partition_schema: Identifier,
    /// An SQL condition. A day with a matching row is not removed.
    pub(crate) keep_while: Option<String>,
}

/// The parts of a policy that a flag, an environment variable or a file sets explicitly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// It applies to a new inbox. For an existing one, it is checked against the catalog.
    pub(crate) partition_by: Option<PartitionBy>,
    #[serde(with = "crate::duration")]
    pub(crate) retention: Option<Duration>,
    pub(crate) ahead: Option<u16>,
    pub(crate) on_expiry: Option<OnExpiry>,
    #[serde(with = "crate::duration")]
    pub(crate) removal_delay: Option<Duration>,
    pub(crate) consumer_roles: Option<Vec<Identifier>>,
    pub(crate) maintenance: Option<Maintenance>,
    pub(crate) partition_schema: Option<Identifier>,
    /// An empty text removes the condition.
    pub(crate) keep_while: Option<String>,
}

/// The column by which an inbox is partitioned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum PartitionBy {
    /// The day of the insert. It works with any key, and the guard makes it exact.
    #[default]
    InboxDay,
    /// The time within a UUIDv7. The table has a real primary key and needs no guard.
    MessageId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OnExpiry {
    Drop,
    /// The partition is detached and left to its owner.
    Keep,
}

/// Whether `inboxd serve` applies its plans.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Maintenance {
    Apply,
    /// The service changes no partition, and reports the SQL for a person.
    Report,
}

/// The policy of a new inbox.
impl Default for Policy {
    fn default() -> Self {
        Self {
            retention: Some(7 * DAY),
            ahead: 7,
            on_expiry: OnExpiry::Drop,
            removal_delay: DAY,
            consumer_roles: Vec::new(),
            maintenance: Maintenance::Apply,
            partition_schema: Identifier("inboxd_partitions".into()),
            keep_while: None,
        }
    }
}

impl Policy {
    /// The policy of an inbox whose own was lost. It creates days and removes none.
    pub(crate) fn unknown() -> Self {
        Self {
            retention: None,
            ..Self::default()
        }
    }

    pub(crate) fn with(&self, settings: &Settings) -> Self {
        let roles = settings.consumer_roles.as_ref();
        Self {
            retention: settings.retention.or(self.retention),
            ahead: settings.ahead.unwrap_or(self.ahead),
            on_expiry: settings.on_expiry.unwrap_or(self.on_expiry),
            removal_delay: settings.removal_delay.unwrap_or(self.removal_delay),
            consumer_roles: roles.unwrap_or(&self.consumer_roles).clone(),
            maintenance: settings.maintenance.unwrap_or(self.maintenance),
            partition_schema: settings
                .partition_schema
                .as_ref()
                .unwrap_or(&self.partition_schema)
                .clone(),
            keep_while: settings
                .keep_while
                .clone()
                .or(self.keep_while.clone())
                .filter(|text| !text.is_empty()),
        }
    }

    /// When the retention of a partition ends. `None` if that is not known yet.
    pub(crate) fn expires_at(&self, partition: &Partition) -> Option<DateTime<Utc>> {
        Some(partition.retained_from? + self.retention?)
    }

    pub(crate) fn retains(&self, partition: &Partition, now: DateTime<Utc>) -> bool {
        self.expires_at(partition).is_none_or(|end| now < end)
    }

    /// The settings that are out of range, each with its accepted range.
    pub(crate) fn out_of_range(&self) -> Vec<(&'static str, &'static str)> {
        let mut problems = Vec::new();
        if self
            .retention
            .is_some_and(|retention| !(DAY..=3660 * DAY).contains(&retention))
        {
            problems.push(("retention", "use 1d to 3660d"));
        }
        if !(1..=366).contains(&self.ahead) {
            problems.push(("ahead", "use 1 to 366 days"));
        }
        if self.removal_delay > 366 * DAY {
            problems.push(("removal_delay", "use 0s to 366d"));
        }
        let schema = &self.partition_schema.0;
        if !(1..=63).contains(&schema.len())
            || schema.starts_with("pg_")
            || schema == "inboxd"
            || schema.contains(['\0', '=', '/'])
        {
            problems.push((
                "partition_schema",
                "use the name of a schema for the partitions alone",
            ));
        }
        problems
    }
}

impl Settings {
    /// These settings, with `fallback` for those that are missing.
    pub(crate) fn or(self, fallback: Self) -> Self {
        Self {
            partition_by: self.partition_by.or(fallback.partition_by),
            retention: self.retention.or(fallback.retention),
            ahead: self.ahead.or(fallback.ahead),
            on_expiry: self.on_expiry.or(fallback.on_expiry),
            removal_delay: self.removal_delay.or(fallback.removal_delay),
            consumer_roles: self.consumer_roles.or(fallback.consumer_roles),
            maintenance: self.maintenance.or(fallback.maintenance),
            partition_schema: self.partition_schema.or(fallback.partition_schema),
            keep_while: self.keep_while.or(fallback.keep_while),
        }
    }
}
