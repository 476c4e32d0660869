//! Reads the TOML file. An environment variable such as `INBOXD_SCHEDULE__CRON` overrides the
//! setting `schedule.cron`. The variables for an inbox's policy are read by clap instead.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Context as _, Result, anyhow};
use secrecy::SecretString;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::{Cron, databases, tokens::Http};
use crate::service::{inbox::Scope, postgres::Database};

/// The environment variables that are not empty.
pub(crate) type Variables = BTreeMap<String, String>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(super) database: UrlSection,
    pub(super) databases: BTreeMap<String, databases::Section>,
    pub(super) inbox: Vec<Map<String, Value>>,
    pub(crate) schedule: Schedule,
    pub(crate) observer: Observer,
    pub(crate) log: Log,
    pub(crate) http: Http,
    pub(crate) webhook: UrlSection,
    /// The databases to work on, sorted by name, each with the settings for its inboxes.
    #[serde(skip)]
    pub(crate) targets: Vec<(Database, Scope)>,
    /// The settings of each `[[inbox]]` section, and last those of flags and environment variables.
    #[serde(skip)]
    pub(crate) scope: Scope,
    #[serde(skip)]
    pub(crate) variables: Variables,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a section with `url = …`")]
pub(crate) struct UrlSection {
    pub(crate) url: Option<SecretString>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a section with `cron = …`")]
pub(crate) struct Schedule {
    pub(crate) cron: Cron,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "the section [observer]")]
pub(crate) struct Observer {
    #[serde(with = "crate::service::duration")]
    interval: Option<Duration>,
}

impl Observer {
    pub(crate) fn interval(&self) -> Duration {
        self.interval.unwrap_or(Duration::from_secs(5))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "the section [log]")]
pub(crate) struct Log {
    pub(crate) format: LogFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogFormat {
    #[default]
    Text,
    Json,
}

impl Config {
    /// The environment variables that may hold a token or the URL of a database.
    pub(crate) fn secret_variables(&self) -> impl Iterator<Item = &str> {
        let urls = self
            .databases
            .values()
            .flat_map(|one| one.variable.as_deref());
        self.http.token_variables().chain(urls)
    }

    pub(super) fn read(path: Option<&Path>, variables: &Variables) -> Result<Self> {
        let mut tree = match path {
            Some(path) => read_toml(path).context(redact(&path.to_string_lossy()).to_owned())?,
            None => Map::new(),
        };
        for (name, value) in variables {
            let key = name
                .strip_prefix("INBOXD_")
                .unwrap_or_default()
                .to_lowercase();
            if let Some((path, key)) = key.rsplit_once("__") {
                let mut section = &mut tree;
                for part in path.split("__") {
                    let inner = section.entry(part).or_insert(Map::new().into());
                    let misplaced = || format!("{name} does not name a setting of inboxd");
                    section = inner.as_object_mut().with_context(misplaced)?;
                }
                section.insert(key.into(), value.clone().into());
            }
        }
        let is_list = tree.get("inbox").is_none_or(Value::is_array);
        anyhow::ensure!(
            is_list,
            "inbox: begin each inbox with [[inbox]], in double brackets"
        );
        deserialize(tree).map_err(anyhow::Error::msg)
    }
}

fn read_toml(path: &Path) -> Result<Map<String, Value>> {
    let text = std::fs::read_to_string(path)?;
    // The TOML parser's own error would quote the line, which may contain a password.
    toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        anyhow!("line {line}: {}", error.message())
    })
}

/// An error names the setting but omits its value, which may be a secret. serde quotes the value
/// before ", expected", so that part is cut off.
pub(super) fn deserialize<T: DeserializeOwned>(tree: Map<String, Value>) -> Result<T, String> {
    serde_path_to_error::deserialize(Value::Object(tree)).map_err(|error| {
        let (key, message) = (error.path().to_string(), error.inner().to_string());
        let problem = match message.rsplit_once(", expected ") {
            Some((_, "u16")) => "expected a number of days".into(),
            Some((_, "a sequence")) => "expected a list in brackets".into(),
            Some((_, expected)) => format!("expected {expected}"),
            None if key == "http.listen" => "expected an address such as 127.0.0.1:8087".into(),
            None => message,
        };
        format!("{}: {problem}", redact(&key))
    })
}

/// Returns user input to quote in an error, or `…` if it looks like a URL with a password.
pub(crate) fn redact(input: &str) -> &str {
    if input.contains([':', '@', '=']) {
        "…"
    } else {
        input
    }
}
