//! Settings from environment variables. `retention` in a file is `INBOXD_RETENTION`, and
//! `schedule.cron` is `INBOXD_SCHEDULE__CRON`.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{
    Http,
    flags::{keys, section},
    parse::Problems,
};
use crate::inbox::Layer;

const PREFIX: &str = "INBOXD_";

/// The variables that are not empty. It has no `Debug`, because some are secret.
pub(crate) struct Environment(BTreeMap<String, String>);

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
                    // Both are reported as a setting of the wrong type.
                    inboxes @ Value::Array(_) if section == "inbox" => *inboxes = json!({}),
                    _ => {}
                }
            }
        }
    }

    /// A misspelt variable is not an error, because Kubernetes adds its own for each Service.
    pub(super) fn unknown(&self, http: &Http) -> Vec<String> {
        let tokens = http.read_tokens.iter().chain(&http.admin_tokens);
        let mut known: Vec<String> = tokens.filter_map(|token| token.variable.clone()).collect();
        known.extend(keys().iter().map(|key| variable(key)));
        known.extend(["config", "log"].map(variable));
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
