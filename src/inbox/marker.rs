//! The comments that mark objects as ours, and the state that they carry.
//!
//! A comment follows its object through renames, dumps and the loss of the control schema, and
//! only the owner can change it. So policy, holds and the guard's state are stored in comments.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::Day;

/// The whole comment of a partition that may be removed, and the start of all our others.
pub(crate) const MARKER: &str = "Managed by inboxd";

/// One line: the marker, and the state as JSON.
pub(crate) fn encode(state: &impl Serialize) -> String {
    format!("{MARKER}: {}", serde_json::json!(state))
}

/// Finds the state in a comment, which may have the user's own lines too.
pub(crate) fn decode<T: DeserializeOwned>(comment: &str) -> Option<T> {
    let json = comment
        .lines()
        .find_map(|line| line.strip_prefix(MARKER)?.strip_prefix(':'))?;
    serde_json::from_str(json).ok()
}

/// The lines of a comment that are not ours.
pub(crate) fn users_lines(comment: Option<&str>) -> Vec<&str> {
    comment
        .unwrap_or_default()
        .lines()
        .filter(|line| !line.starts_with(MARKER))
        .collect()
}

/// The comment of a partition that inboxd has created or adopted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct PartitionMarker {
    /// The reason of each hold. An adopted table has many days, and each can be held.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) holds: BTreeMap<Day, String>,
    /// Whether it was truncated, or replaces a day that was dropped, until that is acknowledged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_damaged: bool,
}

impl PartitionMarker {
    pub(crate) fn parse(comment: &str) -> Option<Self> {
        if comment == MARKER {
            Some(Self::default())
        } else {
            decode(comment)
        }
    }

    pub(crate) fn to_comment(&self) -> String {
        if *self == Self::default() {
            MARKER.into()
        } else {
            encode(self)
        }
    }
}
