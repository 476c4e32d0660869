//! The settings of an inbox. Each `[[inbox]]` of the configuration is one of these.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::TableName;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The settings of one inbox.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Policy {
    /// The inbox's table.
    #[serde(default = "defaults::table")]
    pub(crate) table: TableName,
    /// The column that decides a row's partition.
    #[serde(default)]
    pub(crate) partition_by: PartitionBy,
    /// How long a message id is remembered, at least.
    #[serde(default = "defaults::retention", with = "humantime_serde")]
    pub(crate) retention: Duration,
    /// The number of days after today that have a partition.
    #[serde(default = "defaults::ahead")]
    pub(crate) ahead: u16,
    /// What becomes of an expired partition.
    #[serde(default)]
    pub(crate) on_expiry: OnExpiry,
    /// How long an expired partition stays attached, and still deduplicates, before it is removed.
    #[serde(default = "defaults::removal_delay", with = "humantime_serde")]
    pub(crate) removal_delay: Duration,
    /// Roles that may insert.
    #[serde(default)]
    pub(crate) consumer_roles: Vec<String>,
    /// What `inboxd serve` does when partitions are due.
    #[serde(default)]
    pub(crate) maintenance: Maintenance,
}

/// The column by which an inbox is partitioned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PartitionBy {
    /// The time of the insert. Works with any id; the guard makes it exact.
    #[default]
    ProcessedAt,
    /// The creation time within a UUIDv7. The table has a real primary key and needs no guard.
    MessageId,
}

impl PartitionBy {
    /// The column's name.
    pub(crate) fn column(self) -> &'static str {
        match self {
            Self::ProcessedAt => "processed_at",
            Self::MessageId => "message_id",
        }
    }
}

/// What becomes of an expired partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OnExpiry {
    /// It is detached and dropped.
    #[default]
    Drop,
    /// It is detached and left to its owner.
    Keep,
}

/// What `inboxd serve` does when partitions are due.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Maintenance {
    /// It creates and removes them.
    #[default]
    Apply,
    /// It changes nothing, and reports the SQL for a person.
    Report,
}

mod defaults {
    use std::time::Duration;

    use super::TableName;

    #[expect(clippy::expect_used, reason = "a constant that a test reads")]
    pub(super) fn table() -> TableName {
        TableName::new("public", "inbox").expect("a valid name")
    }

    pub(super) fn retention() -> Duration {
        7 * super::DAY
    }

    pub(super) fn ahead() -> u16 {
        7
    }

    pub(super) fn removal_delay() -> Duration {
        super::DAY
    }
}

/// The defaults for `public.inbox`.
impl Default for Policy {
    fn default() -> Self {
        Self::new(defaults::table())
    }
}

impl Policy {
    /// The defaults for a table: remembered for 7 days, partitions for 7 days ahead.
    pub(crate) fn new(table: TableName) -> Self {
        Self {
            table,
            partition_by: PartitionBy::default(),
            retention: defaults::retention(),
            ahead: defaults::ahead(),
            on_expiry: OnExpiry::default(),
            removal_delay: defaults::removal_delay(),
            consumer_roles: Vec::new(),
            maintenance: Maintenance::default(),
        }
    }

    /// What is wrong with these settings: key, value and accepted range of each.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let shown =
            |duration| humantime_serde::re::humantime::format_duration(duration).to_string();
        if !(DAY..=3660 * DAY).contains(&self.retention) {
            problems.push(format!(
                "retention = {:?}: use 1d to 3660d",
                shown(self.retention)
            ));
        }
        if !(1..=366).contains(&self.ahead) {
            problems.push(format!("ahead = {}: use 1 to 366 days", self.ahead));
        }
        if self.removal_delay > 366 * DAY {
            problems.push(format!(
                "removal_delay = {:?}: use 0s to 366d",
                shown(self.removal_delay)
            ));
        }
        problems
    }
}
