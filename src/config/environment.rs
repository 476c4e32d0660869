//! Settings from environment variables and flags. `retention` in a file is `INBOXD_RETENTION` and
//! `--retention`, and `schedule.cron` is `INBOXD_SCHEDULE__CRON`.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{Http, parse::Problems};
use crate::inbox::{Layer, QualifiedName};

const PREFIX: &str = "INBOXD_";

/// The variables that are not empty. It has no `Debug`, because some are secret.
pub(crate) struct Environment(BTreeMap<String, String>);

// The values are texts, so that they are parsed by the same code as variables.
#[derive(Clone, Default, Serialize, clap::Args)]
#[command(next_help_heading = "Policy (stored in the database; what is left out stays as it is)")]
pub(crate) struct Flags {
    /// The inbox. Without it, the settings apply to all inboxes.
    #[arg(long = "inbox", value_name = "TABLE", value_parser = QualifiedName::parse_inbox)]
    pub(crate) table: Option<QualifiedName>,

    /// How long a message is remembered, at least. A new inbox has 7d.
    #[arg(long, value_name = "DURATION")]
    retention: Option<String>,

    /// The days that are created in advance. A new inbox has 7.
    #[arg(long, value_name = "DAYS")]
    ahead: Option<String>,

    /// How long an expired day stays, in case the retention was a mistake. A new inbox has 24h.
    #[arg(long, value_name = "DURATION")]
    removal_delay: Option<String>,

    /// `drop` an expired day, or `keep` it as a table of its own.
    #[arg(long, value_name = "ACTION")]
    on_expiry: Option<String>,

    /// The roles that may insert, separated by commas.
    #[arg(long, value_name = "ROLES")]
    consumer_roles: Option<String>,

    /// Whether `serve` should `apply` changes, or `report` their SQL for a DBA.
    #[arg(long, value_name = "MODE")]
    maintenance: Option<String>,

    /// For a new inbox: `inbox_day`, or `message_id` if every id is a UUIDv7.
    #[arg(long, value_name = "COLUMN")]
    partition_by: Option<String>,

    /// For a new inbox: the schema of its partitions, instead of inboxd_partitions.
    #[arg(long, value_name = "SCHEMA")]
    partition_schema: Option<String>,

    /// Keep an expired day while one of its rows matches, such as "done_at is null".
    #[arg(long, value_name = "CONDITION")]
    keep_while: Option<String>,
}

impl Flags {
    pub(super) fn layer(&self, problems: &mut Problems) -> Layer {
        let texts = json!(self);
        let section = section(|key| Some(texts[key].as_str()?.to_owned()));
        problems.layer(section, |key| format!("--{}", key.replace('_', "-")))
    }
}

impl Environment {
    pub(crate) fn new(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self(
            variables
                .into_iter()
                .filter(|(_, value)| !value.is_empty())
                .collect(),
        )
    }

    pub(crate) fn of_process() -> Self {
        let text = |value: std::ffi::OsString| value.to_string_lossy().into_owned();
        Self::new(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    pub(super) fn layer(&self, problems: &mut Problems) -> Layer {
        problems.layer(section(|key| self.get(&variable(key))), variable)
    }

    /// Puts each `INBOXD_SECTION__KEY` into the file's settings.
    pub(super) fn apply_to(&self, tree: &mut Map<String, Value>) {
        for (name, value) in &self.0 {
            let path = name.strip_prefix(PREFIX).unwrap_or_default().to_lowercase();
            if let Some((section, key)) = path.split_once("__") {
                match tree.entry(section).or_insert(json!({})) {
                    Value::Object(section) => drop(section.insert(key.into(), json!(value))),
                    // This is reported as a setting of the wrong type.
                    other => *other = json!({}),
                }
            }
        }
    }

    /// A misspelt variable is not an error, because Kubernetes adds its own for each Service.
    pub(super) fn unknown(&self, http: &Http) -> Vec<String> {
        let tokens = http.read_tokens.iter().chain(&http.admin_tokens);
        let mut known: Vec<String> = tokens.filter_map(|token| token.variable.clone()).collect();
        known.extend(
            keys()
                .iter()
                .map(String::as_str)
                .chain(["config", "log"])
                .map(variable),
        );
        let is_unknown = |name: &&String| {
            name.starts_with(PREFIX)
                && !known.contains(name)
                && !["__", "_PORT", "_SERVICE_"]
                    .iter()
                    .any(|part| name.contains(part))
        };
        self.0.keys().filter(is_unknown).cloned().collect()
    }
}

fn variable(key: &str) -> String {
    format!("{PREFIX}{}", key.to_uppercase())
}

/// The keys of an `[[inbox]]` section.
fn keys() -> Vec<String> {
    json!(Flags::default())
        .as_object()
        .into_iter()
        .flat_map(Map::keys)
        .cloned()
        .collect()
}

/// An `[[inbox]]` section with the text of each key.
fn section(text_of: impl Fn(&str) -> Option<String>) -> Map<String, Value> {
    let setting = |key: String| {
        let text = text_of(&key)?;
        let value = match (key.as_str(), text.parse::<u64>()) {
            ("ahead", Ok(number)) => json!(number),
            ("consumer_roles", _) => text.split_terminator(',').map(str::trim).collect(),
            _ => json!(text),
        };
        Some((key, value))
    };
    keys().into_iter().filter_map(setting).collect()
}
