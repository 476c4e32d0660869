//! Loads the configuration, and checks the settings against each other.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Map, Value};

use super::{
    Cron, LogFormat, Variables,
    file::{self, File},
    tokens::Http,
};
use crate::{
    inbox::{Policy, QualifiedName, Settings},
    postgres::ConnectionString,
};

const DEFAULT_OBSERVER_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) database: Option<ConnectionString>,
    /// The settings of inboxes: those of the file, and last those of variables and flags.
    pub(crate) settings: Vec<Settings>,
    pub(crate) cron: Cron,
    pub(crate) observer_interval: Duration,
    pub(crate) log_format: LogFormat,
    pub(crate) http: Http,
    pub(crate) webhook_url: Option<SecretString>,
}

impl Config {
    pub(crate) fn load(
        path: Option<&Path>,
        variables: &Variables,
        flags: Settings,
    ) -> Result<Self> {
        let file = File::read(path, variables)?;
        let mut errors = Vec::new();
        let mut settings = inbox_sections(file.inbox, &mut errors);
        for (key, error) in flags.errors() {
            let flag = key.replace("table", "inbox").replace('_', "-");
            errors.push(format!(
                "--{flag} or INBOXD_{}: {error}",
                key.to_uppercase()
            ));
        }
        settings.push(flags);

        let url = match variables.get("DATABASE_URL") {
            Some(url) => Some(("DATABASE_URL", url.as_str().into())),
            None => file.database.url.map(|url| ("database.url", url)),
        };
        let database = url.and_then(|(key, url)| {
            let parsed =
                ConnectionString::parse(url.expose_secret(), |name| variables.get(name).cloned());
            parsed
                .map_err(|error| errors.push(format!("{key}: {error}")))
                .ok()
        });
        let config = Self {
            database,
            settings,
            cron: file.schedule.cron,
            observer_interval: file.observer.interval.unwrap_or(DEFAULT_OBSERVER_INTERVAL),
            log_format: file.log.format,
            http: file.http,
            webhook_url: file.webhook.url,
        };
        errors.extend(config.errors());
        ensure!(
            errors.is_empty(),
            "the configuration is invalid:\n  {}",
            errors.join("\n  ")
        );
        Ok(config)
    }

    fn errors(&self) -> Vec<String> {
        let mut errors = Vec::new();
        let ahead = self.settings.iter().filter_map(|one| one.ahead).min();
        let days = self.cron.longest_gap().as_secs().div_ceil(86_400);
        if days > ahead.unwrap_or(Policy::default().ahead).max(1).into() {
            errors.push(format!(
                "schedule.cron: it pauses for up to {days} days: run more often, or set ahead to \
                 at least {days}"
            ));
        }
        if !(100..=60_000).contains(&self.observer_interval.as_millis()) {
            errors.push("observer.interval: use 100ms to 60s".into());
        }
        if let Some(url) = &self.webhook_url
            && !reqwest::Url::parse(url.expose_secret())
                .is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
        {
            errors.push("webhook.url: expected a URL that begins with https:// or http://".into());
        }
        errors
    }
}

/// Reads each setting on its own, so that a wrong one does not hide the next. A section without
/// `table` is about `public.inbox`.
fn inbox_sections(sections: Vec<Map<String, Value>>, errors: &mut Vec<String>) -> Vec<Settings> {
    let mut all: Vec<Settings> = Vec::new();
    for (index, section) in sections.into_iter().enumerate() {
        let mut settings = Settings::default();
        for setting in section {
            match file::deserialize(Map::from_iter([setting])) {
                Ok(one) => settings = settings.or(one),
                Err(error) => errors.push(format!("inbox[{index}].{error}")),
            }
        }
        for (key, error) in settings.errors() {
            errors.push(format!("inbox[{index}].{key}: {error}"));
        }
        let table = settings
            .table
            .get_or_insert_with(QualifiedName::default_inbox);
        if all.iter().any(|other| other.table.as_ref() == Some(table)) {
            errors.push(format!("inbox[{index}]: {table} is configured twice"));
        }
        all.push(settings);
    }
    all
}
