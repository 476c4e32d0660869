//! The policy of an inbox: how long it keeps messages, and what becomes of an expired partition.

use std::{slice, time::Duration};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use strum::Display;
use utoipa::ToSchema;

use super::Identifier;
use crate::service::{duration, format};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// PostgreSQL truncates longer names.
const MAX_NAME_BYTES: usize = 63;
/// Ten years. A longer retention is taken for a mistake.
const MAX_RETENTION_DAYS: u32 = 3660;
/// One year, for the partitions that are created in advance.
const MAX_DAYS_AHEAD: u16 = 366;
/// One year, for the time that an expired partition stays.
const MAX_REMOVAL_DELAY_DAYS: u32 = 366;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Policy {
    /// The minimum time that a message is kept. `None` if unknown, in which case nothing expires.
    #[serde(with = "crate::service::duration")]
    #[schema(value_type = Option<String>, example = "7days")]
    pub(crate) retention: Option<Duration>,
    /// The number of days after today that have a partition.
    pub(crate) ahead: u16,
    pub(crate) on_expiry: OnExpiry,
    /// How long an expired partition stays attached, and still deduplicates.
    #[serde(with = "crate::service::duration")]
    #[schema(value_type = String, example = "1day")]
    pub(crate) removal_delay: Duration,
    #[schema(value_type = Vec<String>)]
    pub(crate) consumer_roles: Vec<Identifier>,
    #[schema(value_type = String)]
    pub(crate) partition_schema: Identifier,
    /// An SQL condition. An expired partition is not removed while one of its rows matches it.
    pub(crate) keep_while: Option<String>,
}

/// The column by which an inbox is partitioned.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, Display, ValueEnum, ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(crate) enum PartitionBy {
    /// The day of the insert. This works with any message key. A trigger keeps the key unique
    /// across all partitions.
    #[default]
    InboxDay,
    /// The timestamp in a UUIDv7 message id. The table has a real primary key, and needs no trigger
    /// to detect duplicates.
    MessageId,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, Display, ValueEnum, ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum OnExpiry {
    /// Drop the partition.
    Drop,
    /// Detach the partition, and keep it as an ordinary table.
    Keep,
}

/// One setting of a policy, in the forms that people read and type.
pub(crate) struct Setting {
    /// The name in the configuration file.
    pub(crate) name: &'static str,
    pub(crate) text: String,
    /// The value as its flag takes it. `None` if the setting has no value.
    pub(crate) argument: Option<String>,
}

/// A setting whose value is not accepted. The value itself is left out, because it may be secret.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InvalidSetting {
    /// The setting's name, as in the configuration file.
    pub(crate) name: &'static str,
    pub(crate) error: &'static str,
}

impl InvalidSetting {
    pub(super) fn new(name: &'static str, error: &'static str) -> Self {
        Self { name, error }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            retention: Some(7 * DAY),
            ahead: 7,
            on_expiry: OnExpiry::Drop,
            removal_delay: DAY,
            consumer_roles: Vec::new(),
            partition_schema: Identifier("inboxd_partitions".into()),
            keep_while: None,
        }
    }
}

impl Policy {
    /// The number of partitions that an inbox has once runs remove old ones as fast as they create
    /// new ones. `None` if the retention is unknown, because the number then keeps growing.
    pub(crate) fn partition_count(&self) -> Option<u64> {
        let past = (self.retention? + self.removal_delay).as_secs() / DAY.as_secs();
        let today = 1;
        Some(past + today + u64::from(self.ahead))
    }

    /// The fallback when the stored policy is lost: partitions are created, and none is removed.
    pub(crate) fn unknown() -> Self {
        Self {
            retention: None,
            ..Self::default()
        }
    }

    /// The list of all settings, from which the tables and the printed commands get them.
    pub(crate) fn settings(&self) -> [Setting; 7] {
        let duration = |name, value: Option<Duration>| Setting {
            name,
            text: value.map_or("unknown".into(), format::duration),
            argument: value.map(format::duration_argument),
        };
        let setting = |name, text: String, argument: String| Setting {
            name,
            text: if argument.is_empty() {
                "-".into()
            } else {
                text
            },
            argument: (!argument.is_empty()).then_some(argument),
        };
        let word = |name, value: String| setting(name, value.clone(), value);
        let names = |name, values: &[Identifier]| {
            let quoted: Vec<String> = values.iter().map(Identifier::to_string).collect();
            let plain: Vec<&str> = values.iter().map(|value| value.0.as_str()).collect();
            setting(name, quoted.join(", "), plain.join(","))
        };
        let condition = self.keep_while.clone().unwrap_or_default();
        [
            duration("retention", self.retention),
            word("ahead", self.ahead.to_string()),
            duration("removal_delay", Some(self.removal_delay)),
            word("on_expiry", self.on_expiry.to_string()),
            names("consumer_roles", &self.consumer_roles),
            names("partition_schema", slice::from_ref(&self.partition_schema)),
            setting("keep_while", format!("`{condition}`"), condition),
        ]
    }

    /// The name and the text of each setting of an inbox that has this policy.
    pub(crate) fn rows(&self, partition_by: PartitionBy) -> Vec<(&'static str, String)> {
        let mut rows = Vec::from(self.settings().map(|it| (it.name, it.text)));
        rows.push(("partition_by", partition_by.to_string()));
        rows
    }

    /// Describes a change, such as `retention changes from 30 days to 7 days`. `None` if the two
    /// policies are equal.
    pub(crate) fn differences_from(&self, old: &Self) -> Option<String> {
        let old = serde_json::json!(old);
        let new = serde_json::json!(self);
        let mut changes = Vec::new();
        for (key, value) in new.as_object()? {
            if old[key] != *value {
                let (from, to) = (value_text(key, &old[key]), value_text(key, value));
                changes.push(format!("{key} changes from {from} to {to}"));
            }
        }
        if changes.is_empty() {
            return None;
        }
        Some(changes.join(", "))
    }

    /// The settings that are out of range, each with its accepted range.
    pub(crate) fn out_of_range(&self) -> Vec<InvalidSetting> {
        let mut invalid = Vec::new();
        if let Some(retention) = self.retention
            && !(DAY..=MAX_RETENTION_DAYS * DAY).contains(&retention)
        {
            invalid.push(InvalidSetting::new(
                "retention",
                "must be a duration from 1d to 3660d",
            ));
        }
        if !(1..=MAX_DAYS_AHEAD).contains(&self.ahead) {
            invalid.push(InvalidSetting::new("ahead", "must be from 1 to 366 days"));
        }
        if self.removal_delay > MAX_REMOVAL_DELAY_DAYS * DAY {
            invalid.push(InvalidSetting::new(
                "removal_delay",
                "must be a duration from 0s to 366d",
            ));
        }
        if !is_valid_partition_schema(&self.partition_schema.0) {
            invalid.push(InvalidSetting::new(
                "partition_schema",
                "must be a schema name of 1 to 63 bytes that is not \"inboxd\", does not begin \
                 with \"pg_\", and does not contain \"=\" or \"/\"",
            ));
        }
        invalid
    }
}

/// Formats the JSON value of a setting.
fn value_text(setting: &str, value: &serde_json::Value) -> String {
    if !matches!(setting, "retention" | "removal_delay") {
        return value.to_string();
    }
    let length = value.as_str().and_then(|text| duration::parse(text).ok());
    length.map_or("unknown".into(), format::duration)
}

fn is_valid_partition_schema(name: &str) -> bool {
    let has_valid_length = (1..=MAX_NAME_BYTES).contains(&name.len());
    let is_reserved = name.starts_with("pg_") || name == "inboxd";
    // A name with `=` or `/` may be a misplaced connection string, which must not be logged.
    let has_forbidden_character = name.contains(['\0', '=', '/']);
    has_valid_length && !is_reserved && !has_forbidden_character
}

#[cfg(test)]
mod tests {
    use super::{Duration, Policy};
    use crate::service::fixtures::*;

    #[test]
    fn each_setting_has_a_range() {
        cases! {
            given policy = Policy::default();
            check brief(policy.out_of_range().iter().map(|setting| setting.name));

            policy.retention = None => "";
            policy.retention = Some(DAY) => "";
            policy.retention = Some(23 * HOUR) => "retention";
            policy.retention = Some(3660 * DAY) => "";
            policy.retention = Some(3661 * DAY) => "retention";
            policy.ahead = 0 => "ahead";
            policy.ahead = 366 => "";
            policy.ahead = 367 => "ahead";
            policy.removal_delay = Duration::ZERO => "";
            policy.removal_delay = 366 * DAY => "";
            policy.removal_delay = 367 * DAY => "removal_delay";
            policy.partition_schema = id("") => "partition_schema";
            policy.partition_schema = id(&"x".repeat(64)) => "partition_schema";
            policy.partition_schema = id("pg_days") => "partition_schema";
            policy.partition_schema = id("inboxd") => "partition_schema";
            policy.partition_schema = id("password=secret") => "partition_schema";
        }
    }

    #[test]
    fn an_inbox_has_its_retained_days_and_today_and_the_days_ahead() {
        cases! {
            given policy = Policy::default();
            check policy.partition_count();

            unchanged() => Some(7 + 1 + 1 + 7);
            policy.removal_delay = 12 * HOUR => Some(7 + 1 + 7);
            policy.retention = None => None;
        }
    }

    #[test]
    fn a_change_is_described_by_the_settings_that_differ() {
        cases! {
            given policy = Policy::default();
            check policy.differences_from(&Policy::default()).as_deref();

            unchanged() => None;
            policy.ahead = 3 => Some("ahead changes from 7 to 3");
        }
    }
}
