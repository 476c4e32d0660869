//! The databases to work on: the one of `DATABASE_URL`, or those of the sections
//! `[databases.NAME]`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    Variables,
    inbox_settings::{self, Overrides},
    redact,
};
use crate::service::{
    format,
    inbox::{Scope, Settings},
    parse,
    postgres::{ConnectionString, Database, UrlSource},
};

pub(crate) const URL_VARIABLE: &str = "DATABASE_URL";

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
    #[serde(deserialize_with = "parse::list")]
    inbox: Vec<Map<String, Value>>,
}

/// The section `[database]`, for a single database without a name.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a section with `url = …`")]
pub(super) struct UnnamedSection {
    url: Option<SecretString>,
    file: Option<PathBuf>,
}

/// The parts of the configuration that describe databases and their inboxes.
pub(super) struct Sources<'a> {
    pub(super) database: &'a UnnamedSection,
    pub(super) databases: &'a BTreeMap<String, Section>,
    pub(super) variables: &'a Variables,
    /// The sections `[[inbox]]` that apply in every database.
    pub(super) inbox_sections: &'a [Settings],
    pub(super) overrides: &'a Overrides,
}

impl Sources<'_> {
    /// Returns all databases, or the one that `only` names. Invalid ones are added to `errors`.
    ///
    /// # Errors
    /// Fails if no database has the name `only`.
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
            // The sections of all databases are checked, so that no command accepts a broken file.
            let own_sections =
                inbox_settings::from_sections(&format!("{key}.inbox"), &section.inbox, errors);
            if only.is_some_and(|only| only != name) {
                continue;
            }
            match self.named_target(name, section, own_sections) {
                Ok(target) => targets.push(target),
                Err(error) => errors.push(format!("{key}: {error:#}")),
            }
        }
        Ok(targets)
    }

    /// Combines the settings for one database. Its own sections outrank the common ones, and flags
    /// and variables outrank both.
    pub(super) fn scope(&self, own_sections: Vec<Settings>) -> Scope {
        let mut scope = Scope {
            settings: [self.inbox_sections, &own_sections].concat(),
            flags: Box::new(self.overrides.flags.clone()),
            has_several_databases: self.databases.len() > 1,
            ..Scope::default()
        };
        let variables = self.overrides.variables.clone();
        if self.overrides.has_table_variable {
            scope.settings.push(variables);
        } else {
            *scope.variables = variables;
        }
        scope
    }

    fn require_database(&self, name: &str) -> Result<()> {
        let names: Vec<_> = self.databases.keys().collect();
        ensure!(
            !names.is_empty(),
            "--database requires a [databases.NAME] section in the configuration"
        );
        ensure!(
            self.databases.contains_key(name),
            "no database named {} is configured: choose one of {}",
            redact(name),
            format::list(&names)
        );
        Ok(())
    }

    /// The database of `DATABASE_URL` or of the section `[database]`. `None` if neither is set.
    /// Both may be set only if `database.url` has the same text as the variable.
    fn unnamed_target(&self) -> Result<Option<Target>> {
        let variable = self.unclaimed_url_variable().map(String::as_str);
        let configured = self.database.url.as_ref().map(ExposeSecret::expose_secret);
        let (key, url) = match (configured, &self.database.file, variable) {
            (Some(_), Some(_), _) => bail!("database: set either url or file, but not both"),
            (Some(url), None, _) => ("database.url", self.parse_url(url)),
            (None, Some(file), _) => ("database.file", Ok(self.url_in_file("database", file))),
            (None, None, Some(url)) => (URL_VARIABLE, self.parse_url(url)),
            (None, None, None) => return Ok(None),
        };
        // If one of two settings won silently, a command could change the wrong database.
        let setting = self.describe_setting(key);
        ensure!(
            key == URL_VARIABLE || variable.is_none() || variable == configured,
            describe_conflict(URL_VARIABLE, &setting)
        );
        ensure!(
            self.databases.is_empty(),
            describe_conflict(&setting, "[databases]")
        );
        let name = None;
        let url = url.context(key)?;
        Ok(Some(Target {
            database: Database::new(name, url),
            scope: self.scope(Vec::new()),
        }))
    }

    /// The key of a setting such as `database.url`, and its variable if that has set it.
    fn describe_setting(&self, key: &str) -> String {
        let variable = format!("INBOXD_{}", key.replace('.', "__").to_uppercase());
        if self.variables.contains_key(&variable) {
            format!("{key} (from {variable})")
        } else {
            key.into()
        }
    }

    /// The value of `DATABASE_URL`. `None` if a named database has claimed the variable as its own.
    fn unclaimed_url_variable(&self) -> Option<&String> {
        let is_claimed = self
            .databases
            .values()
            .any(|section| section.variable.as_deref() == Some(URL_VARIABLE));
        if is_claimed {
            return None;
        }
        self.variables.get(URL_VARIABLE)
    }

    /// The database of a section `[databases.NAME]`. `own_sections` has its `inbox` settings.
    fn named_target(
        &self,
        name: &str,
        section: &Section,
        own_sections: Vec<Settings>,
    ) -> Result<Target> {
        require_valid_name(name)?;
        let key = format!("databases.{name}");
        let url = match (&section.url, &section.file, &section.variable) {
            (Some(url), None, None) => self.parse_url(url.expose_secret())?,
            (None, Some(file), None) => self.url_in_file(&key, file),
            (None, None, Some(variable)) => self.url_in_variable(&key, variable),
            _ => bail!("set exactly one of url, variable and file"),
        };
        Ok(Target {
            database: Database::new(Some(name.into()), url),
            scope: self.scope(own_sections),
        })
    }

    /// Parses a URL once, now. Environment variables such as `PGUSER` fill in what it omits.
    fn parse_url(&self, url: &str) -> Result<UrlSource> {
        let variable = |name: &str| self.variables.get(name).cloned();
        let url = ConnectionString::parse(url, variable).map_err(anyhow::Error::msg)?;
        Ok(url.into())
    }

    /// Does not read the file. That happens for each connection, so that the URL can be replaced.
    fn url_in_file(&self, section_key: &str, file: &Path) -> UrlSource {
        let setting = format!("{section_key}.file");
        UrlSource::file(setting, file.to_owned(), self.variables.clone())
    }

    /// Reads a URL from a variable. A missing or invalid one fails only when it is used, so that
    /// the other databases are still maintained.
    fn url_in_variable(&self, section_key: &str, variable: &str) -> UrlSource {
        let setting = format!("{section_key}.variable");
        let Some(url) = self.variables.get(variable) else {
            return UrlSource::unusable(&setting, "the environment variable is not set");
        };
        match self.parse_url(url.trim()) {
            Ok(url) => url,
            Err(cause) => UrlSource::unusable(&setting, &cause.to_string()),
        }
    }
}

/// The error for two settings that each name a database. `DATABASE_URL` may be meant for another
/// program, or be what a deployment has always used, so the text calls neither choice safe.
fn describe_conflict(first: &str, second: &str) -> String {
    if first == URL_VARIABLE {
        format!(
            "{first} and {second} are both set. To use the configured database, unset {first}. If \
             you remove {second} instead, the whole configuration, including any retention \
             period, applies to the database in {first}"
        )
    } else {
        format!("{first} and {second} are both set: remove one of them")
    }
}

/// Fails unless a database's name can be a part of URLs and of environment variables.
fn require_valid_name(name: &str) -> Result<()> {
    let is_plain = |character: char| matches!(character, 'a'..='z' | '0'..='9' | '_' | '-');
    ensure!(
        !name.is_empty() && !name.starts_with('-') && name.chars().all(is_plain),
        "a database name may contain only lowercase letters, digits, _ and -, and must not begin \
         with -"
    );
    Ok(())
}
