//! The comments that mark objects as ours, and the state that they carry.
//!
//! A comment follows its object through renames, dumps and the loss of the control schema, and
//! only the owner can change it. So policy, holds and the guard's state are stored in comments.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::Day;

/// The whole comment of a partition that may be removed, and the start of all our others.
pub(crate) const MARKER: &str = "Managed by inboxd";

/// The version of the policy and of the guard's state. inboxd 0.3 stored none, which counts as 0.
pub(crate) const VERSION: u32 = 1;

/// One line: the marker, and the state as JSON.
pub(crate) fn encode(state: &impl Serialize) -> String {
    format!("{MARKER}: {}", serde_json::json!(state))
}

/// Finds the state in a comment, which may have the user's own lines too. `None` also if the state
/// is damaged or newer than this program.
pub(crate) fn decode<T: DeserializeOwned>(comment: &str) -> Option<T> {
    serde_json::from_str(json(comment).filter(|_| !is_newer(comment))?).ok()
}

pub(crate) fn has_state(comment: &str) -> bool {
    json(comment).is_some()
}

/// Whether a newer inboxd has written the state in a comment.
pub(crate) fn is_newer(comment: &str) -> bool {
    let state = json(comment).and_then(|json| serde_json::from_str::<Value>(json).ok());
    state.is_some_and(|state| state["version"].as_u64() > Some(VERSION.into()))
}

fn json(comment: &str) -> Option<&str> {
    let mut lines = comment.lines();
    lines.find_map(|line| line.strip_prefix(MARKER)?.strip_prefix(':'))
}

/// The lines of a comment that are not ours.
pub(crate) fn users_lines(comment: Option<&str>) -> Vec<&str> {
    let lines = comment.unwrap_or_default().lines();
    lines.filter(|line| !line.starts_with(MARKER)).collect()
}

/// The comment of a partition that inboxd has created or adopted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PartitionMarker {
    /// The reason of each hold. An adopted table has many days, and each can be held.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) holds: BTreeMap<Day, String>,
    /// Whether it was truncated, or replaces a day that was dropped, until that is acknowledged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_damaged: bool,
}

impl PartitionMarker {
    pub(crate) fn damaged() -> Self {
        Self {
            is_damaged: true,
            ..Self::default()
        }
    }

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
