//! The settings that change a policy. One type serves flags, environment variables, the sections
//! `[[inbox]]` of the configuration file, and the HTTP API. A missing setting means "as stored".

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;

use super::{Identifier, OnExpiry, PartitionBy, Policy, QualifiedName};
use crate::service::duration;

const NO_REPORT_MODE: &str = "this setting was removed: delete it. `inboxd plan` shows the steps \
    without applying them, and `inboxd pause` keeps the service from applying them";

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, clap::Args)]
#[serde(default, deny_unknown_fields)]
#[command(next_help_heading = "Policy (stored in the database; what is left out stays as it is)")]
pub(crate) struct Settings {
    /// The inbox. Without it, the settings apply to all inboxes.
    #[arg(long = "inbox", env = "INBOXD_TABLE", value_name = "TABLE")]
    pub(crate) table: Option<QualifiedName>,

    /// How long a message is remembered, at least. A new inbox has 7d.
    #[arg(long, env = "INBOXD_RETENTION", value_name = "DURATION", value_parser = duration::parse)]
    #[serde(with = "duration")]
    pub(crate) retention: Option<Duration>,

    /// The number of days that are created in advance. A new inbox has 7.
    #[arg(long, env = "INBOXD_AHEAD", value_name = "DAYS")]
    pub(crate) ahead: Option<u16>,

    /// How long an expired day stays, in case the retention was a mistake. A new inbox has 24h.
    #[arg(long, env = "INBOXD_REMOVAL_DELAY", value_name = "DURATION")]
    #[arg(value_parser = duration::parse)]
    #[serde(with = "duration")]
    pub(crate) removal_delay: Option<Duration>,

    /// What becomes of an expired day. A new inbox drops it.
    #[arg(long, env = "INBOXD_ON_EXPIRY", value_name = "ACTION")]
    pub(crate) on_expiry: Option<OnExpiry>,

    /// The roles that may insert, separated by commas.
    #[arg(
        long,
        env = "INBOXD_CONSUMER_ROLES",
        value_name = "ROLES",
        value_delimiter = ','
    )]
    pub(crate) consumer_roles: Option<Vec<String>>,

    /// For a new inbox: the column by which it is partitioned.
    #[arg(long, env = "INBOXD_PARTITION_BY", value_name = "COLUMN")]
    pub(crate) partition_by: Option<PartitionBy>,

    /// For a new inbox: the schema of its partitions, instead of one that inboxd chooses.
    #[arg(long, env = "INBOXD_PARTITION_SCHEMA", value_name = "SCHEMA")]
    pub(crate) partition_schema: Option<String>,

    /// Keep an expired day while one of its rows matches, such as "done_at is null". An empty
    /// condition removes the stored one.
    #[arg(long, env = "INBOXD_KEEP_WHILE", value_name = "CONDITION")]
    pub(crate) keep_while: Option<String>,

    // This setting was removed. It is still parsed so that the error can name its replacement.
    #[arg(long, env = "INBOXD_MAINTENANCE", hide = true)]
    pub(crate) maintenance: Option<String>,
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
            maintenance: self.maintenance.or(fallback.maintenance),
        }
    }

    /// The name of each invalid setting, and its error. Values are never shown: they may be secret.
    pub(crate) fn errors(&self) -> Vec<(&'static str, &'static str)> {
        let mut errors = Policy::default().with(self).out_of_range();
        let reason = self.table.as_ref().and_then(QualifiedName::unfit_for_inbox);
        errors.extend(reason.map(|reason| ("table", reason)));
        // A connection string pasted here by mistake would leak its password in PostgreSQL's error.
        let mut roles = self.consumer_roles.iter().flatten();
        if roles.any(|role| role.contains(['\0', '=', '/'])) {
            errors.push(("consumer_roles", "expected the names of roles"));
        }
        errors.extend(
            self.maintenance
                .as_ref()
                .map(|_| ("maintenance", NO_REPORT_MODE)),
        );
        errors
    }
}

impl Policy {
    pub(crate) fn with(&self, settings: &Settings) -> Self {
        let (settings, mut policy) = (settings.clone(), self.clone());
        policy.retention = settings.retention.or(policy.retention);
        policy.ahead = settings.ahead.unwrap_or(policy.ahead);
        policy.removal_delay = settings.removal_delay.unwrap_or(policy.removal_delay);
        policy.on_expiry = settings.on_expiry.unwrap_or(policy.on_expiry);
        if let Some(roles) = settings.consumer_roles {
            let names = roles
                .iter()
                .map(|role| role.trim())
                .filter(|role| !role.is_empty());
            policy.consumer_roles = names.map(|name| Identifier(name.into())).collect();
        }
        if let Some(schema) = settings.partition_schema {
            policy.partition_schema = Identifier(schema);
        }
        if let Some(condition) = settings.keep_while {
            policy.keep_while = Some(condition).filter(|condition| !condition.is_empty());
        }
        policy
    }
}

/// The inboxes that a command works on, and the policy settings that were given for them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scope {
    /// Later entries override earlier ones. An entry without a table applies to all inboxes.
    pub(crate) settings: Vec<Settings>,
    /// The one inbox that the command is limited to. `None` if it works on all inboxes.
    pub(crate) only: Option<QualifiedName>,
}

impl Scope {
    pub(crate) fn includes(&self, inbox: &QualifiedName) -> bool {
        self.only.as_ref().is_none_or(|only| only == inbox)
    }

    pub(crate) fn settings_for(&self, inbox: &QualifiedName) -> Settings {
        let applies = |one: &&Settings| one.table.as_ref().is_none_or(|table| table == inbox);
        let settings = self.settings.iter().filter(applies);
        settings.fold(Settings::default(), |lower, one| one.clone().or(lower))
    }

    /// The tables that the settings name. Each is expected to be an inbox.
    pub(crate) fn named_tables(&self) -> Vec<QualifiedName> {
        let tables = self.settings.iter().filter_map(|one| one.table.clone());
        Vec::from_iter(BTreeSet::from_iter(
            tables.filter(|table| self.includes(table)),
        ))
    }

    /// Adds a table without settings, as an `[[inbox]]` section with only `table` would.
    pub(crate) fn add_table(&mut self, table: QualifiedName) {
        self.settings.push(Settings {
            table: Some(table),
            ..Settings::default()
        });
    }
}
