//! The settings that change a policy. One type serves flags, environment variables, the sections
//! `[[inbox]]` of the configuration file, and the HTTP API. A missing setting means "as stored".

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::Deserialize;
use utoipa::ToSchema;

use super::{Identifier, InvalidSetting, OnExpiry, PartitionBy, Policy, QualifiedName, Safeguards};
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

    /// Leaves out the settings that would make an inbox keep less than it does with these values.
    /// Two conditions cannot be compared, so any other `keep_while` may keep less.
    fn not_below(self, floor: &Safeguards) -> Self {
        let keeps_tables = floor.on_expiry == Some(OnExpiry::Keep);
        Self {
            retention: self.retention.filter(|own| Some(*own) >= floor.retention),
            removal_delay: self
                .removal_delay
                .filter(|own| Some(*own) >= floor.removal_delay),
            on_expiry: self
                .on_expiry
                .filter(|own| *own == OnExpiry::Keep || !keeps_tables),
            keep_while: self
                .keep_while
                .filter(|own| floor.keep_while.as_ref().is_none_or(|other| other == own)),
            ..self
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

/// The inboxes that a command works on, and the policy settings that were given for them.
///
/// Flags override variables, and variables override the file. But a variable for all inboxes never
/// makes one of several keep less than its section says, or else than its stored policy does.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scope {
    /// The sections of the configuration file, and the variables if `INBOXD_TABLE` names their
    /// table. Later entries override earlier ones. An entry without a table applies to all inboxes.
    pub(crate) settings: Vec<Settings>,
    /// The variables for all inboxes. Only `--inbox` gives them a table.
    pub(crate) variables: Box<Settings>,
    pub(crate) flags: Box<Settings>,
    /// The one inbox that the command is limited to. `None` if it works on all inboxes.
    pub(crate) only: Option<QualifiedName>,
    pub(crate) has_several_databases: bool,
    /// The stored policy of each inbox of the database, also outside the scope. Empty until the
    /// database has been read.
    pub(crate) policies: BTreeMap<QualifiedName, Policy>,
}

impl Scope {
    pub(crate) fn includes(&self, inbox: &QualifiedName) -> bool {
        self.only.as_ref().is_none_or(|only| only == inbox)
    }

    pub(crate) fn has_settings(&self) -> bool {
        !self.entries().all(Settings::is_empty)
    }

    /// The settings to store for this inbox, from the configuration and the flags.
    pub(crate) fn settings_for(&self, inbox: &QualifiedName) -> Settings {
        let configured = self.without_flags(inbox, self.policies.get(inbox));
        combine([&configured, &self.flags], inbox)
    }

    /// Like [`Self::settings_for`], but with the variables that the stored policy overrules.
    pub(crate) fn wanted_for(&self, inbox: &QualifiedName) -> Settings {
        combine([&self.without_flags(inbox, None), &self.flags], inbox)
    }

    /// Describes what a run without flags will change, once the inbox has this policy.
    pub(crate) fn pending_change(&self, inbox: &QualifiedName, policy: &Policy) -> Option<String> {
        self.without_flags(inbox, Some(policy))
            .pending_change(policy)
    }

    /// Describes how a later run without the flags will change what they have stored for an inbox.
    pub(crate) fn pending_change_of_flags(&self, inbox: &QualifiedName) -> Option<String> {
        let before = self.policies.get(inbox).cloned().unwrap_or_default();
        self.pending_change(inbox, &self.settings_for(inbox).apply_to(&before))
    }

    /// Combines the file and the variables for an inbox, by the rule on [`Scope`].
    fn without_flags(&self, inbox: &QualifiedName, stored: Option<&Policy>) -> Settings {
        let own = combine(&self.settings, inbox);
        let mut variables = combine([&*self.variables], inbox);
        if self.is_one_of_several(inbox) {
            let floor = match stored {
                Some(policy) => Safeguards::kept_by(&own.apply_to(policy)),
                None => Safeguards::of_settings(&own),
            };
            variables = variables.not_below(&floor);
        }
        variables.or(own)
    }

    fn is_one_of_several(&self, inbox: &QualifiedName) -> bool {
        let named = self.settings.iter().filter_map(|it| it.table.as_ref());
        let mut tables = named.chain(self.policies.keys());
        self.has_several_databases || tables.any(|table| table != inbox)
    }

    /// The tables that the settings name, sorted. Each is expected to be an inbox.
    pub(crate) fn named_tables(&self) -> Vec<QualifiedName> {
        let tables: BTreeSet<_> = self
            .entries()
            .filter_map(|settings| settings.table.clone())
            .filter(|table| self.includes(table))
            .collect();
        tables.into_iter().collect()
    }

    /// Adds a table without settings, as an `[[inbox]]` section with only `table` would.
    pub(crate) fn add_table(&mut self, table: QualifiedName) {
        self.settings.push(Settings {
            table: Some(table),
            ..Settings::default()
        });
    }

    fn entries(&self) -> impl Iterator<Item = &Settings> {
        self.settings.iter().chain([&*self.variables, &*self.flags])
    }
}

/// Combines the entries that apply to this inbox. A later entry overrides an earlier one.
fn combine<'a>(entries: impl IntoIterator<Item = &'a Settings>, inbox: &QualifiedName) -> Settings {
    let mut combined = Settings::default();
    for settings in entries {
        if settings.table.as_ref().is_none_or(|table| table == inbox) {
            combined = settings.clone().or(combined);
        }
    }
    combined
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    fn ahead_setting(table: Option<&str>, ahead: u16) -> Settings {
        Settings {
            table: table.map(name),
            ahead: Some(ahead),
            ..Settings::default()
        }
    }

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
        let mut settings = ahead_setting(Some("inbox"), 1);
        assert!(!settings.is_empty());
        settings.ahead = None;
        assert!(settings.is_empty());
    }

    #[test]
    fn the_last_entry_that_applies_to_an_inbox_wins() {
        let mut scope = Scope {
            settings: vec![
                ahead_setting(Some("b"), 1),
                ahead_setting(None, 2),
                ahead_setting(Some("a"), 3),
            ],
            ..Scope::default()
        };
        scope.add_table(name("c"));

        for (table, ahead) in [("a", 3), ("b", 2), ("c", 2), ("d", 2)] {
            assert_eq!(
                scope.settings_for(&name(table)).ahead,
                Some(ahead),
                "{table}"
            );
        }
        assert_eq!(scope.named_tables(), ["a", "b", "c"].map(name));

        scope.only = Some(name("b"));
        assert_eq!(scope.named_tables(), [name("b")]);
    }

    #[test]
    fn a_variable_for_all_inboxes_never_makes_one_of_several_keep_less() {
        let inbox = name("inbox");
        let stored = Policy {
            retention: Some(30 * DAY),
            on_expiry: OnExpiry::Keep,
            keep_while: Some("open".into()),
            ..Policy::default()
        };
        let several = Scope {
            variables: Box::new(retention(7)),
            policies: [(name("inbox"), stored), (name("other"), Policy::default())].into(),
            ..Scope::default()
        };
        let alone = |scope: &mut Scope| _ = scope.policies.remove(&name("other"));
        let to = |days| format!("retention changes from 30 days to {days} days");
        cases! {
            given scope = several.clone();
            check brief(scope.settings_for(&inbox).pending_change(&scope.policies[&inbox]));

            unchanged() => "";
            scope.variables.table = Some(name("inbox")) => "";
            scope.variables.removal_delay = Some(HOUR) => "";
            scope.variables.on_expiry = Some(OnExpiry::Drop) => "";
            scope.variables.keep_while = Some("failed".into()) => "";
            scope.policies.insert(name("inbox"), Policy::unknown()) => "";
            scope.settings.push(retention(90)) => to(90);
            { alone(&mut scope); scope.has_several_databases = true } => "";
            { alone(&mut scope); scope.add_table(name("other")) } => "";

            alone(&mut scope) => to(7);
            { alone(&mut scope); scope.settings.push(retention(90)) } => to(7);
            scope.settings.push(retention(14)) => to(14);
            *scope.flags = retention(2) => to(2);
            *scope.variables = retention(60) => to(60);
            scope.variables.ahead = Some(1) => "ahead changes from 7 to 1";
        }
    }
}
