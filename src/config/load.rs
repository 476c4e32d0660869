//! Loads and validates the configuration, and reports all invalid settings in one error.

use std::path::Path;

use anyhow::{Result, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Map, Value};

use super::{Config, Variables, file};
use crate::{
    inbox::{QualifiedName, Settings},
    postgres::ConnectionString,
};

impl Config {
    pub(crate) fn load(
        path: Option<&Path>,
        variables: &Variables,
        flags: Settings,
    ) -> Result<Self> {
        let (mut config, mut errors) = (Self::read(path, variables)?, Vec::new());
        config.settings = inbox_sections(std::mem::take(&mut config.inbox), &mut errors);
        for (key, error) in flags.errors() {
            let (flag, variable) = (key.replace("table", "inbox"), key.to_uppercase());
            errors.push(format!(
                "--{} or INBOXD_{variable}: {error}",
                flag.replace('_', "-")
            ));
        }
        config.settings.push(flags);

        let (key, url) = match variables.get("DATABASE_URL") {
            Some(url) => ("DATABASE_URL", Some(url.as_str().into())),
            None => ("database.url", config.database.url.take()),
        };
        let variable = |name: &str| variables.get(name).cloned();
        match url
            .map(|url| ConnectionString::parse(url.expose_secret(), variable))
            .transpose()
        {
            Ok(connection) => config.connection = connection,
            Err(error) => errors.push(format!("{key}: {error}")),
        }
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

fn is_web_url(url: &SecretString) -> bool {
    let parsed = reqwest::Url::parse(url.expose_secret());
    parsed.is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}
