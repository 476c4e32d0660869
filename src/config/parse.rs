//! Turns settings into types, and collects the problems without repeating any value.

use std::{fmt::Display, net::SocketAddr, path::Path};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error},
};
use serde_json::{Map, Value};
use serde_path_to_error::Segment;

use super::{InvalidConfig, secrets::redact};
use crate::inbox::{Layer, Policy, QualifiedName, Settings};

#[derive(Default)]
pub(super) struct Problems(Vec<String>);

impl Problems {
    pub(super) fn add(&mut self, key: impl Display, problem: impl Display) {
        self.0.push(format!("{key}: {problem}"));
    }

    pub(super) fn check<T>(
        &mut self,
        key: impl Display,
        result: Result<T, impl Display>,
    ) -> Option<T> {
        result.map_err(|problem| self.add(key, problem)).ok()
    }

    pub(super) fn or_ok<T>(self, value: T) -> Result<T, InvalidConfig> {
        if self.0.is_empty() {
            Ok(value)
        } else {
            Err(InvalidConfig(self.0))
        }
    }

    /// An invalid setting is reported and left out, so that the next one is found too. `spell`
    /// returns a key as the user has written it.
    pub(super) fn deserialize<T: DeserializeOwned + Default>(
        &mut self,
        mut tree: Value,
        spell: impl Fn(&str) -> String,
    ) -> T {
        loop {
            let error = match serde_path_to_error::deserialize(&tree) {
                Ok(value) => return value,
                Err(error) => error,
            };
            self.add(
                spell(redact(&error.path().to_string())),
                without_value(&error.inner().to_string()),
            );
            if remove(&mut tree, error.path()).is_none() {
                return T::default();
            }
        }
    }

    /// The settings of an inbox from one source.
    pub(super) fn layer(
        &mut self,
        mut section: Map<String, Value>,
        spell: impl Fn(&str) -> String,
    ) -> Layer {
        let table = section.remove("table").and_then(|name| {
            self.check(
                spell("table"),
                QualifiedName::parse_inbox(name.as_str().unwrap_or_default()),
            )
        });
        let settings: Settings = self.deserialize(Value::Object(section), &spell);
        for (key, problem) in Policy::default().with(&settings).out_of_range() {
            self.add(spell(key), problem);
        }
        // The server would repeat the name in its error.
        if settings
            .consumer_roles
            .iter()
            .flatten()
            .any(|role| role.0.contains(['\0', '=', '/']))
        {
            self.add(spell("consumer_roles"), "expected the names of roles");
        }
        Layer { table, settings }
    }
}

pub(super) fn read_file(path: &Path) -> Result<Map<String, Value>, InvalidConfig> {
    let invalid = |problem| {
        InvalidConfig(vec![format!(
            "{}: {problem}",
            redact(&path.to_string_lossy())
        )])
    };
    let text = std::fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
    // The error's own text would quote the line.
    toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        invalid(format!("line {line}: {}", without_value(error.message())))
    })
}

/// serde writes `invalid type: string "…", expected …`.
fn without_value(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((_, "a duration")) => "expected a duration such as \"7d\" or \"36h\"".into(),
        Some((_, "u16")) => "expected a number of days".into(),
        Some((_, "a sequence")) => "expected a list in brackets".into(),
        Some((_, expected)) => format!("expected {expected}"),
        None => message.into(),
    }
}

/// Removes the innermost key of a path.
fn remove(tree: &mut Value, path: &serde_path_to_error::Path) -> Option<Value> {
    let mut segments: Vec<&Segment> = path.iter().collect();
    let last = loop {
        if let Segment::Map { key } = segments.pop()? {
            break key;
        }
    };
    let parent = segments
        .into_iter()
        .try_fold(tree, |value, segment| match segment {
            Segment::Map { key } => value.get_mut(key),
            Segment::Seq { index } => value.get_mut(index),
            _ => None,
        })?;
    parent.as_object_mut()?.remove(last)
}

pub(super) fn listen_address<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<SocketAddr, D::Error> {
    let invalid =
        |_| D::Error::custom("expected an address and a port, such as \"127.0.0.1:8087\"");
    String::deserialize(deserializer)?.parse().map_err(invalid)
}
