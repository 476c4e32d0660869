//! Reads the operator's input: the TOML file and environment variables.
//!
//! No error from here quotes a value, because any value may be a misplaced secret.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, Result, anyhow};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::service::file;

/// The environment variables that are not empty, and all those of libpq.
pub(crate) type Variables = BTreeMap<String, String>;

/// A setting whose value cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {problem}")]
pub(super) struct Invalid {
    pub(super) key: String,
    pub(super) problem: String,
}

/// Reads the file, if there is one, and overrides its settings with the environment variables. For
/// example, `INBOXD_SCHEDULE__CRON` sets `schedule.cron`.
pub(super) fn read_tree(path: Option<&Path>, variables: &Variables) -> Result<Map<String, Value>> {
    let mut tree = match path {
        Some(path) => read_toml(path).context(redact(&path.to_string_lossy()).to_owned())?,
        None => Map::new(),
    };
    for (name, value) in variables {
        let Some(setting) = name.strip_prefix("INBOXD_") else {
            continue;
        };
        if let Some((sections, key)) = setting.to_lowercase().rsplit_once("__") {
            let section = find_or_create_section(&mut tree, sections)
                .with_context(|| format!("{name} does not name a setting of inboxd"))?;
            section.insert(key.into(), value.clone().into());
        }
    }
    Ok(tree)
}

/// Finds or creates a section such as `databases__shard_01`. `None` if a part of the path names a
/// value instead of a section.
fn find_or_create_section<'a>(
    tree: &'a mut Map<String, Value>,
    path: &str,
) -> Option<&'a mut Map<String, Value>> {
    let mut section = tree;
    for name in path.split("__") {
        section = section
            .entry(name)
            .or_insert(Map::new().into())
            .as_object_mut()?;
    }
    Some(section)
}

/// Reads the configuration file. The paths in it are relative to its directory.
fn read_toml(path: &Path) -> Result<Map<String, Value>> {
    let mut tree = parse_toml(&file::read_text(path)?)?;
    // Symbolic links are not resolved, because Kubernetes replaces the target of a mounted file.
    if let Some(directory) = path.parent() {
        resolve_paths(&mut tree, directory)?;
    }
    Ok(tree)
}

/// Prepends `directory` to each setting named `file` that is a relative path, at any depth.
fn resolve_paths(section: &mut Map<String, Value>, directory: &Path) -> Result<()> {
    for (key, value) in section {
        match value {
            Value::String(path) if key == "file" => {
                let resolved = directory.join(&path);
                *path = resolved.to_str().map(String::from).context(
                    "the name of its directory is not valid UTF-8: rename that directory",
                )?;
            }
            Value::Object(section) => resolve_paths(section, directory)?,
            Value::Array(items) => {
                for section in items.iter_mut().filter_map(Value::as_object_mut) {
                    resolve_paths(section, directory)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn parse_toml(text: &str) -> Result<Map<String, Value>> {
    // The TOML parser's own error would quote the line, which may contain a password.
    toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let lines_before = text.bytes().take(offset).filter(|byte| *byte == b'\n');
        anyhow!("line {}: {}", lines_before.count() + 1, error.message())
    })
}

/// Deserializes settings. An error names the setting, and does not quote its value.
pub(super) fn deserialize<T: DeserializeOwned>(tree: Map<String, Value>) -> Result<T, Invalid> {
    serde_path_to_error::deserialize(Value::Object(tree)).map_err(|error| {
        let key = error.path().to_string();
        Invalid {
            key: redact(&key).into(),
            problem: describe_problem(error.inner().to_string()),
        }
    })
}

/// Rewords serde's message for an operator. serde quotes the value before ", expected", so that
/// part is cut off.
fn describe_problem(message: String) -> String {
    match message.rsplit_once(", expected ") {
        Some((problem, names)) if problem.starts_with("unknown field") => {
            format!("there is no such setting at this level; expected {names}")
        }
        Some((_, expected)) => format!("expected {expected}"),
        None => message,
    }
}

/// Returns user input to quote in an error, or `…` if it may be a connection string with a
/// password, either as a URL or as `key=value` pairs.
pub(crate) fn redact(input: &str) -> &str {
    if input.contains([':', '@', '=']) {
        "…"
    } else {
        input
    }
}
