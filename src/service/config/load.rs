//! Loads and validates the configuration, and reports all invalid settings in one error.

use std::path::Path;

use anyhow::{Result, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Map, Value};

use super::{Config, Variables, file};
use crate::service::inbox::{QualifiedName, Settings};

impl Config {
    pub(crate) fn load(
        path: Option<&Path>,
        variables: Variables,
        flags: Settings,
        database: Option<&str>,
    ) -> Result<Self> {
        let (mut config, mut errors) = (Self::read(path, &variables)?, Vec::new());
        config.scope.settings = inbox_sections("inbox", &config.inbox, &mut errors);
        for (key, error) in flags.errors() {
            let (flag, variable) = (key.replace("table", "inbox"), key.to_uppercase());
            errors.push(format!(
                "--{} or INBOXD_{variable}: {error}",
                flag.replace('_', "-")
            ));
        }
        config.scope.settings.push(flags);
        config.find_databases(database, &variables, &mut errors)?;
        config.variables = variables;
        if !(100..=60_000).contains(&config.observer.interval().as_millis()) {
            errors.push("observer.interval: use 100ms to 60s".into());
        }
        if !config.webhook.url.iter().all(is_web_url) {
            errors.push("webhook.url: expected a URL that begins with https:// or http://".into());
        }
        ensure!(
            errors.is_empty(),
            "the configuration is invalid:\n  {}",
            errors.join("\n  ")
        );
        Ok(config)
    }
}

/// Parses the `[[inbox]]` sections one setting at a time, so that every invalid setting is
/// reported. A section without `table` applies to `public.inbox`.
pub(super) fn inbox_sections(
    path: &str,
    sections: &[Map<String, Value>],
    errors: &mut Vec<String>,
) -> Vec<Settings> {
    let mut all: Vec<Settings> = Vec::new();
    for (index, section) in sections.iter().cloned().enumerate() {
        let mut settings = Settings::default();
        for setting in section {
            match file::deserialize(Map::from_iter([setting])) {
                Ok(one) => settings = settings.or(one),
                Err(error) => errors.push(format!("{path}[{index}].{error}")),
            }
        }
        for (key, error) in settings.errors() {
            errors.push(format!("{path}[{index}].{key}: {error}"));
        }
        let table = settings
            .table
            .get_or_insert_with(QualifiedName::default_inbox);
        if all.iter().any(|other| other.table.as_ref() == Some(table)) {
            errors.push(format!("{path}[{index}]: {table} is configured twice"));
        }
        all.push(settings);
    }
    all
}

fn is_web_url(url: &SecretString) -> bool {
    let parsed = reqwest::Url::parse(url.expose_secret());
    parsed.is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}
