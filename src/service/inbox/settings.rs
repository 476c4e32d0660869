//! The settings that change a policy. One type serves flags, environment variables, the sections
//! `[[inbox]]` of the configuration file, and the HTTP API. A missing setting means "as stored".

use std::time::Duration;

use serde::Deserialize;
use utoipa::ToSchema;

use super::{Identifier, InvalidSetting, OnExpiry, PartitionBy, Policy, QualifiedName};
use crate::service::{duration, parse};

// `serde(default)` on the whole struct would put `default: null` into the OpenAPI document, from
// which generators of clients conclude that every field is required.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, clap::Args, ToSchema)]
#[serde(deny_unknown_fields)]
#[command(next_help_heading = "Policy (stored in the database; omitted settings are unchanged)")]
pub(crate) struct Settings {
    /// The inbox. Without it, the settings apply to all inboxes.
    #[arg(skip)]
    #[schema(ignore, value_type = Option<String>)]
    pub(crate) table: Option<QualifiedName>,

    /// The retention period: the minimum time for which a message is remembered. The default for a
    /// new inbox is 7d.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[serde(default, with = "duration")]
    #[schema(value_type = Option<String>, example = "30d")]
    pub(crate) retention: Option<Duration>,

    /// The number of daily partitions to create in advance. The default for a new inbox is 7.
    #[arg(long, value_name = "DAYS")]
    #[serde(default, deserialize_with = "parse::days")]
    pub(crate) ahead: Option<u16>,

    /// How long an expired partition is kept before it is removed, in case the retention period was
    /// set too short. The default for a new inbox is 24h.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[serde(default, with = "duration")]
    #[schema(value_type = Option<String>, example = "24h")]
    pub(crate) removal_delay: Option<Duration>,

    /// What to do with an expired partition. The default for a new inbox is drop.
    #[arg(long, value_name = "ACTION")]
    pub(crate) on_expiry: Option<OnExpiry>,

    /// The database roles that are granted access to the inbox, separated by commas.
    #[arg(long, value_name = "ROLES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "parse::names")]
    pub(crate) consumer_roles: Option<Vec<String>>,

    /// The column by which the table is partitioned. Applies only to a new inbox.
    #[arg(long, value_name = "COLUMN")]
    #[schema(ignore)]
    pub(crate) partition_by: Option<PartitionBy>,

    /// The schema for the partitions. By default, inboxd chooses one. Applies only to a new inbox.
    #[arg(long, value_name = "SCHEMA")]
    #[schema(ignore)]
    pub(crate) partition_schema: Option<String>,

    /// Keep an expired partition as long as any of its rows matches this SQL condition, such as
    /// "done_at is null or done_at > now() - interval '7 days'". An empty value removes the stored
    /// condition.
    #[arg(long, value_name = "CONDITION")]
    #[schema(max_length = 0)]
    pub(crate) keep_while: Option<String>,
}

impl Settings {
    /// Fills each missing setting with its value from `fallback`.
    pub(crate) fn or(self, fallback: Self) -> Self {
        Self {
            table: self.table.or(fallback.table),
            retention: self.retention.or(fallback.retention),
            ahead: self.ahead.or(fallback.ahead),
            removal_delay: self.removal_delay.or(fallback.removal_delay),
            on_expiry: self.on_expiry.or(fallback.on_expiry),
            consumer_roles: self.consumer_roles.or(fallback.consumer_roles),
            partition_by: self.partition_by.or(fallback.partition_by),
            partition_schema: self.partition_schema.or(fallback.partition_schema),
            keep_while: self.keep_while.or(fallback.keep_while),
        }
    }

    /// Whether nothing is set, except perhaps the table.
    pub(crate) fn is_empty(&self) -> bool {
        let only_table = Self {
            table: self.table.clone(),
            ..Self::default()
        };
        *self == only_table
    }

    /// The settings whose values are not accepted.
    pub(crate) fn errors(&self) -> Vec<InvalidSetting> {
        let mut errors = self.apply_to_new(&Policy::default()).out_of_range();
        if let Some(reason) = self
            .table
            .as_ref()
            .and_then(QualifiedName::reason_unfit_for_inbox)
        {
            errors.push(InvalidSetting::new("table", reason));
        }
        // A connection string pasted here by mistake would leak its password in PostgreSQL's error.
        let mut roles = self.consumer_roles.iter().flatten();
        if roles.any(|role| role.contains(['\0', '=', '/'])) {
            errors.push(InvalidSetting::new(
                "consumer_roles",
                "must be a list of role names that do not contain \"=\" or \"/\"",
            ));
        }
        errors
    }

    /// The names in `consumer_roles`, trimmed and without empty ones. `None` if it is not set.
    pub(crate) fn roles(&self) -> Option<Vec<Identifier>> {
        let roles = self
            .consumer_roles
            .as_ref()?
            .iter()
            .map(|role| role.trim())
            .filter(|role| !role.is_empty())
            .map(|role| Identifier(role.into()))
            .collect();
        Some(roles)
    }

    /// The condition of `keep_while`. `None` if the setting is missing or empty.
    pub(crate) fn condition(&self) -> Option<&str> {
        self.keep_while.as_deref().filter(|sql| !sql.is_empty())
    }

    /// Describes what storing these settings would change in a policy. `None` if nothing.
    pub(crate) fn pending_change(&self, policy: &Policy) -> Option<String> {
        self.apply_to(policy).differences_from(policy)
    }

    /// Returns the policy of a new inbox: `defaults`, with these settings in place of its values.
    pub(crate) fn apply_to_new(&self, defaults: &Policy) -> Policy {
        let mut policy = self.apply_to(defaults);
        if let Some(schema) = &self.partition_schema {
            policy.partition_schema = Identifier(schema.clone());
        }
        policy
    }

    /// Returns the policy of an existing inbox with these settings. Its schema cannot change.
    pub(crate) fn apply_to(&self, policy: &Policy) -> Policy {
        let mut policy = policy.clone();
        if self.retention.is_some() {
            policy.retention = self.retention;
        }
        if let Some(ahead) = self.ahead {
            policy.ahead = ahead;
        }
        if let Some(delay) = self.removal_delay {
            policy.removal_delay = delay;
        }
        if let Some(on_expiry) = self.on_expiry {
            policy.on_expiry = on_expiry;
        }
        if let Some(roles) = self.roles() {
            policy.consumer_roles = roles;
        }
        // An empty condition removes the stored one.
        if self.keep_while.is_some() {
            policy.keep_while = self.condition().map(String::from);
        }
        policy
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    #[test]
    fn a_setting_replaces_its_value_in_the_policy_and_leaves_the_others() {
        let mut old = stored_policy().policy;
        old.keep_while = Some("open".into());
        cases! {
            given settings = Settings::default();
            check brief(settings.apply_to(&old).differences_from(&old));

            unchanged() => "";
            settings.retention = Some(60 * DAY) => "retention changes from 3 days to 60 days";
            settings.ahead = Some(5) => "ahead changes from 2 to 5";
            settings.removal_delay = Some(HOUR / 2)
                => "removal_delay changes from 1 day to 30 minutes";
            settings.on_expiry = Some(OnExpiry::Keep)
                => r#"on_expiry changes from "drop" to "keep""#;
            settings.consumer_roles = Some(vec![" mail ".into(), String::new()])
                => r#"consumer_roles changes from ["consumers"] to ["mail"]"#;
            settings.keep_while = Some("new".into())
                => r#"keep_while changes from "open" to "new""#;
            settings.keep_while = Some(String::new())
                => r#"keep_while changes from "open" to null"#;
            settings.partition_schema = Some("other".into()) => "";
        }
    }

    #[test]
    fn each_invalid_setting_is_named() {
        cases! {
            given settings = Settings::default();
            check brief(settings.errors().iter().map(|setting| setting.name));

            unchanged() => "";
            settings.ahead = Some(0) => "ahead";
            settings.table = Some(name("inboxd.inbox")) => "table";
            settings.partition_schema = Some("inboxd".into()) => "partition_schema";
            settings.consumer_roles = Some(vec!["postgres://a:b@c".into()]) => "consumer_roles";
        }
    }

    #[test]
    fn settings_that_only_name_a_table_are_empty() {
        let mut settings = Settings {
            table: Some(name("inbox")),
            ahead: Some(1),
            ..Settings::default()
        };
        assert!(!settings.is_empty());
        settings.ahead = None;
        assert!(settings.is_empty());
    }
}
