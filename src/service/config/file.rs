//! The sections of the TOML file, as they are written. `load.rs` checks them and combines them.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Result, ensure};
use secrecy::SecretString;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Variables, databases, input, tokens::Http};
use crate::service::{parse, plan::Cron, run::standbys::DEFAULT_MAX_POSTPONEMENT};

const DEFAULT_OBSERVER_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct File {
    pub(super) database: databases::UnnamedSection,
    pub(super) databases: BTreeMap<String, databases::Section>,
    #[serde(deserialize_with = "parse::list")]
    pub(super) inbox: Vec<Map<String, Value>>,
    pub(super) schedule: Schedule,
    pub(super) observer: Observer,
    pub(super) log: Log,
    pub(super) http: Http,
    pub(super) webhook: UrlSection,
}

impl File {
    pub(super) fn read(path: Option<&Path>, variables: &Variables) -> Result<Self> {
        let tree = input::read_tree(path, variables)?;
        // `[inbox]` in single brackets is an easy mistake, and gets an error that names the fix.
        ensure!(
            tree.get("inbox").is_none_or(Value::is_array),
            "inbox: begin each inbox with [[inbox]], in double brackets"
        );
        Ok(input::deserialize(tree)?)
    }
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
    #[serde(with = "crate::service::duration")]
    max_postponement: Option<Duration>,
    #[serde(with = "crate::service::duration")]
    pub(crate) lock_timeout: Option<Duration>,
}

impl Schedule {
    pub(crate) fn max_postponement(&self) -> Duration {
        self.max_postponement.unwrap_or(DEFAULT_MAX_POSTPONEMENT)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "the section [observer]")]
pub(crate) struct Observer {
    #[serde(with = "crate::service::duration")]
    interval: Option<Duration>,
}

impl Observer {
    pub(crate) fn interval(&self) -> Duration {
        self.interval.unwrap_or(DEFAULT_OBSERVER_INTERVAL)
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
