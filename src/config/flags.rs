//! The flags that set a policy. `removal_delay` in a file is `--removal-delay`.

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::parse::Problems;
use crate::inbox::{Layer, QualifiedName};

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

/// The keys of an `[[inbox]]` section.
pub(super) fn keys() -> Vec<String> {
    json!(Flags::default())
        .as_object()
        .into_iter()
        .flat_map(Map::keys)
        .cloned()
        .collect()
}

/// An `[[inbox]]` section with the text of each key.
pub(super) fn section(text_of: impl Fn(&str) -> Option<String>) -> Map<String, Value> {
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
