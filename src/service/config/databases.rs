//! The databases to work on: the one of `DATABASE_URL`, or those of the sections `[databases.NAME]`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Config, Variables, load::inbox_sections, redact, tokens::read_secret};
use crate::service::{
    format,
    inbox::{Scope, Settings},
    postgres::{ConnectionString, Database},
};

const URL_VARIABLE: &str = "DATABASE_URL";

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

impl Config {
    /// Fills in `self.targets` with all databases, or with the one that `--database` names.
    pub(super) fn find_databases(
        &mut self,
        only: Option<&str>,
        variables: &Variables,
        errors: &mut Vec<String>,
    ) -> Result<()> {
        let names = Vec::from_iter(self.databases.keys());
        match only.filter(|only| !self.databases.contains_key(*only)) {
            Some(_) if names.is_empty() => bail!("--database needs a section [databases.NAME]"),
            Some(only) => bail!(
                "there is no database {}, only {}",
                redact(only),
                format::list(&names)
            ),
            None => {}
        }
        let parse = |url: SecretString| {
            ConnectionString::parse(url.expose_secret(), |name| variables.get(name).cloned())
                .map_err(anyhow::Error::msg)
        };
        let mut sections = self.databases.values();
        let is_taken = sections.any(|one| one.variable.as_deref() == Some(URL_VARIABLE));
        let (key, url) = match variables.get(URL_VARIABLE).filter(|_| !is_taken) {
            Some(url) => (URL_VARIABLE, Some(url.as_str().into())),
            None => ("database.url", self.database.url.take()),
        };
        match url.map(parse) {
            // If one of the two won silently, a command could change the wrong database.
            Some(_) if !names.is_empty() => errors.push(format!(
                "{key} and [databases] are both set: remove one of them"
            )),
            Some(Ok(url)) => self
                .targets
                .push((Database::new(None, url), self.scope.clone())),
            Some(Err(error)) => errors.push(format!("{key}: {error}")),
            None => {}
        }
        for (name, section) in &self.databases {
            let key = format!("databases.{}", redact(name));
            let own = inbox_sections(&format!("{key}.inbox"), &section.inbox, errors);
            if only.is_none_or(|only| only == name) {
                match check_name(name).and_then(|()| parse(section.url(variables)?)) {
                    Ok(url) => {
                        let database = Database::new(Some(name.clone()), url);
                        self.targets
                            .push((database, with_own(self.scope.clone(), own)));
                    }
                    Err(error) => errors.push(format!("{key}: {error:#}")),
                }
            }
        }
        Ok(())
    }
}

impl Section {
    fn url(&self, variables: &Variables) -> Result<SecretString> {
        let sources = [
            self.url.is_some(),
            self.file.is_some(),
            self.variable.is_some(),
        ];
        let count = sources.into_iter().filter(|is_set| *is_set).count();
        ensure!(count == 1, "set exactly one of url, variable and file");
        match &self.url {
            Some(url) => Ok(url.clone()),
            None => read_secret(&self.file, &self.variable, variables).context("read the URL"),
        }
    }
}

/// The name is a part of URLs and of environment variables.
fn check_name(name: &str) -> Result<()> {
    let is_plain = |one: char| matches!(one, 'a'..='z' | '0'..='9' | '_' | '-');
    ensure!(
        name.starts_with(|one: char| one != '-') && name.chars().all(is_plain),
        "name the database with lowercase letters, digits, _ and -"
    );
    Ok(())
}

/// A database's own sections override the common ones. Flags come last, and override both.
fn with_own(mut scope: Scope, own: Vec<Settings>) -> Scope {
    let flags = scope.settings.pop();
    scope.settings.extend(own.into_iter().chain(flags));
    scope
}
