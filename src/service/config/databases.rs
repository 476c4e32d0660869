//! The databases to work on: the one of `DATABASE_URL`, or those of the sections `[databases.NAME]`.

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Variables, inbox_settings, input::read_secret, redact};
use crate::service::{
    format,
    inbox::{Scope, Settings},
    postgres::{ConnectionString, Database},
};

const URL_VARIABLE: &str = "DATABASE_URL";

/// A database, with the settings for its inboxes.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) database: Database,
    pub(crate) scope: Scope,
}

#[derive(Default, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    expecting = "a section such as [databases.shard_01]"
)]
pub(super) struct Section {
    url: Option<SecretString>,
    file: Option<PathBuf>,
    pub(super) variable: Option<String>,
    inbox: Vec<Map<String, Value>>,
}

impl Section {
    fn url(&self, variables: &Variables) -> Result<SecretString> {
        match (&self.url, &self.file, &self.variable) {
            (Some(url), None, None) => Ok(url.clone()),
            (None, Some(_), None) | (None, None, Some(_)) => {
                read_secret(self.file.as_deref(), self.variable.as_deref(), variables)
                    .context("read the URL")
            }
            _ => bail!("set exactly one of url, variable and file"),
        }
    }
}

/// The parts of the configuration that describe databases and their inboxes.
pub(super) struct Sources<'a> {
    /// The setting `database.url`.
    pub(super) url: Option<&'a SecretString>,
    pub(super) databases: &'a BTreeMap<String, Section>,
    pub(super) variables: &'a Variables,
    /// The sections `[[inbox]]` that apply in every database.
    pub(super) inbox_sections: &'a [Settings],
    /// The settings of flags and environment variables.
    pub(super) overrides: &'a Settings,
}

impl Sources<'_> {
    /// Returns all databases, or the one that `only` names. Invalid ones are added to `errors`.
    pub(super) fn targets(
        &self,
        only: Option<&str>,
        errors: &mut Vec<String>,
    ) -> Result<Vec<Target>> {
        if let Some(name) = only {
            self.require_database(name)?;
        }

        let mut targets = Vec::new();
        match self.unnamed_target() {
            Ok(target) => targets.extend(target),
            Err(error) => errors.push(format!("{error:#}")),
        }
        for (name, section) in self.databases {
            let key = format!("databases.{}", redact(name));
            let own =
                inbox_settings::from_sections(&format!("{key}.inbox"), &section.inbox, errors);
            if only.is_some_and(|only| only != name) {
                continue;
            }
            match self.named_target(name, section, own) {
                Ok(target) => targets.push(target),
                Err(error) => errors.push(format!("{key}: {error:#}")),
            }
        }
        Ok(targets)
    }

    /// A database's own sections outrank the common ones. Flags and variables outrank both.
    pub(super) fn scope(&self, own_sections: Vec<Settings>) -> Scope {
        let mut settings = self.inbox_sections.to_vec();
        settings.extend(own_sections);
        settings.push(self.overrides.clone());
        Scope {
            settings,
            only: None,
        }
    }

    fn require_database(&self, name: &str) -> Result<()> {
        let names: Vec<_> = self.databases.keys().collect();
        ensure!(
            !names.is_empty(),
            "--database needs a section [databases.NAME]"
        );
        ensure!(
            self.databases.contains_key(name),
            "there is no database {}, only {}",
            redact(name),
            format::list(&names)
        );
        Ok(())
    }

    /// The database of `DATABASE_URL` or of `database.url`. `None` if neither is set.
    fn unnamed_target(&self) -> Result<Option<Target>> {
        let belongs_to_section = self
            .databases
            .values()
            .any(|section| section.variable.as_deref() == Some(URL_VARIABLE));
        let (key, url) = match (self.variables.get(URL_VARIABLE), self.url) {
            (Some(url), _) if !belongs_to_section => (URL_VARIABLE, url.as_str()),
            (_, Some(url)) => ("database.url", url.expose_secret()),
            (_, None) => return Ok(None),
        };
        // If one of the two won silently, a command could change the wrong database.
        ensure!(
            self.databases.is_empty(),
            "{key} and [databases] are both set: remove one of them"
        );
        Ok(Some(Target {
            database: Database::new(None, self.parse(url).context(key)?),
            scope: self.scope(Vec::new()),
        }))
    }

    fn named_target(&self, name: &str, section: &Section, own: Vec<Settings>) -> Result<Target> {
        check_name(name)?;
        let url = section.url(self.variables)?;
        Ok(Target {
            database: Database::new(Some(name.into()), self.parse(url.expose_secret())?),
            scope: self.scope(own),
        })
    }

    fn parse(&self, url: &str) -> Result<ConnectionString> {
        ConnectionString::parse(url, |name| self.variables.get(name).cloned())
            .map_err(anyhow::Error::msg)
    }
}

/// The name is a part of URLs and of environment variables.
fn check_name(name: &str) -> Result<()> {
    let is_plain = |character: char| matches!(character, 'a'..='z' | '0'..='9' | '_' | '-');
    ensure!(
        !name.is_empty() && !name.starts_with('-') && name.chars().all(is_plain),
        "name the database with lowercase letters, digits, _ and -"
    );
    Ok(())
}
