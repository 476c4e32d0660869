//! The SQL comments that mark objects as managed by inboxd, and the JSON state stored in them.
//!
//! A comment follows its object through renames, dumps and the loss of the schema `inboxd`, and
//! only the owner can change it. So policy, holds and the guard's state are stored in comments.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Day, QualifiedName};

/// Every comment that inboxd writes starts with this text.
pub(crate) const MARKER: &str = "Managed by inboxd";

/// The format version of the stored policy and guard state. Both must state it.
pub(crate) const VERSION: u32 = 3;

/// The format version of a [`PartitionMarker`]. The first format states none.
const PARTITION_VERSION: u32 = 3;

/// The oldest [`VERSION`] that this program takes over.
const OLDEST_VERSION: u32 = 3;

/// The revision of the functions that inboxd installs for an inbox. Raise it whenever their SQL
/// or their comments change, or if an older program would harm the partitions. A run replaces the
/// functions of an older revision, and refuses those of a newer one.
pub(crate) const REVISION: u32 = 6;

/// Formats state as one line of an SQL comment: `Managed by inboxd: {JSON}`.
pub(crate) fn encode(state: &impl Serialize) -> String {
    format!("{MARKER}: {}", serde_json::json!(state))
}

/// Parses inboxd's JSON from an SQL comment, which may also contain the user's own lines. `None` if
/// the JSON is missing, is invalid, or was written by a newer inboxd.
pub(crate) fn decode<T: DeserializeOwned>(comment: &str) -> Option<T> {
    if is_newer(comment) {
        return None;
    }
    serde_json::from_str(find_state_json(comment)?).ok()
}

/// Whether an SQL comment has a line with inboxd's state, even one that cannot be parsed.
pub(crate) fn has_state(comment: &str) -> bool {
    find_state_json(comment).is_some()
}

/// Whether the JSON in an SQL comment was written by a newer version of inboxd.
pub(crate) fn is_newer(comment: &str) -> bool {
    let Some(state) = parse_state(comment) else {
        return false;
    };
    let exceeds = |field: &str, ours: u32| state[field].as_u64() > Some(ours.into());
    exceeds("version", VERSION) || exceeds("revision", REVISION)
}

/// Whether the policy or the guard's state in an SQL comment is too old to be taken over.
pub(crate) fn is_too_old(comment: &str) -> bool {
    let Some(state) = parse_state(comment) else {
        return false;
    };
    let version = state["version"].as_u64();
    version.is_some_and(|version| version < OLDEST_VERSION.into()) || state["revision"] == 0
}

/// The same comment, with its state declared to be of the oldest version that is taken over.
pub(crate) fn with_oldest_version(comment: &str) -> Option<String> {
    let mut state = parse_state(comment)?;
    *state.get_mut("version")? = OLDEST_VERSION.into();
    Some(comment.replace(find_state_json(comment)?, &format!(" {state}")))
}

fn parse_state(comment: &str) -> Option<Value> {
    serde_json::from_str(find_state_json(comment)?).ok()
}

/// The text after `Managed by inboxd:`, from the first line that starts with it.
fn find_state_json(comment: &str) -> Option<&str> {
    comment
        .lines()
        .find_map(|line| line.strip_prefix(MARKER)?.strip_prefix(':'))
}

/// The lines of an SQL comment that inboxd did not write.
pub(crate) fn users_lines(comment: Option<&str>) -> Vec<&str> {
    comment
        .unwrap_or_default()
        .lines()
        .filter(|line| !line.starts_with(MARKER))
        .collect()
}

/// The comment of a function, which records how inboxd has installed it. For the guard's two
/// functions, the guard's state records this.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct FunctionMarker {
    pub(crate) revision: u32,
    /// See `inspect/functions.rs`.
    pub(crate) checksum: String,
    /// The UUIDv7 inbox to which the function belongs. Any other inbox has its name in its guard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) table: Option<QualifiedName>,
}

/// The comment of a partition that inboxd has created or adopted. The guard's sequence and filter
/// tables have the same comment, in which `is_damaged` records a bypass or a changed filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PartitionMarker {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u32>,
    /// The name that inboxd has given the partition, and the only one under which it drops it.
    /// `None` for one of the user's own partitions, and in the first format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<QualifiedName>,
    /// The days that an operator has protected from removal, each with the reason. There can be
    /// several, because an adopted table is one partition with many days.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) holds: BTreeMap<Day, String>,
    /// Whether the present hold has begun to save rows, so that a missing table of them is a loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_saved_rows: bool,
    /// Whether the partition has lost rows: it was truncated, or replaces one that was dropped.
    /// `inboxd acknowledge` clears the flag.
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

    /// The marker of a partition to which inboxd has given this name.
    pub(crate) fn named(name: &QualifiedName) -> Self {
        Self {
            name: Some(name.clone()),
            ..Self::of_users_partition()
        }
    }

    /// The marker of a partition that the user has created and named.
    pub(crate) fn of_users_partition() -> Self {
        Self {
            version: Some(PARTITION_VERSION),
            ..Self::default()
        }
    }

    /// The marker once these holds have begun to save rows. One without a name stays so.
    pub(crate) fn with_saved_rows(self, holds: BTreeMap<Day, String>) -> Self {
        Self {
            version: self.version.map(|_| PARTITION_VERSION),
            holds,
            has_saved_rows: true,
            ..self
        }
    }

    /// Parses the comment of a partition. The bare marker means no holds and no damage.
    pub(crate) fn parse(comment: &str) -> Option<Self> {
        if comment == MARKER {
            Some(Self::default())
        } else {
            decode(comment).filter(|marker: &Self| marker.version <= Some(PARTITION_VERSION))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::{day, partition_name};

    #[test]
    fn a_partitions_comment_is_a_marker_only_if_it_is_understood_completely() {
        let held = PartitionMarker {
            holds: [(day(20), "audit".into())].into(),
            ..PartitionMarker::default()
        };
        for (comment, marker) in [
            ("Managed by inboxd", PartitionMarker::default()),
            (
                r#"Managed by inboxd: {"is_damaged":true}"#,
                PartitionMarker::damaged(),
            ),
            (
                r#"Managed by inboxd: {"holds":{"2026-12-20":"audit"}}"#,
                held,
            ),
            (
                r#"Managed by inboxd: {"name":"days.inbox_2026_12_20","version":3}"#,
                PartitionMarker::named(&partition_name(20)),
            ),
        ] {
            assert_eq!(marker.to_comment(), comment);
            assert_eq!(PartitionMarker::parse(comment), Some(marker));
        }

        for comment in [
            "",
            "Managed by inboxd, but keep it",
            "Managed by inboxd: keep it",
            r#"Managed by inboxd: {"keep":true}"#,
            r#"Managed by inboxd: {"version":4}"#,
        ] {
            assert_eq!(PartitionMarker::parse(comment), None, "{comment}");
        }
    }

    #[test]
    fn state_is_too_old_only_if_it_says_so() {
        for (json, expected) in [
            (r#"{"version":2}"#, true),
            (r#"{"version":3,"revision":0}"#, true),
            (r#"{"version":3,"revision":1}"#, false),
            (r#"{"version":3}"#, false),
            ("{}", false),
            ("{", false),
        ] {
            assert_eq!(is_too_old(&format!("{MARKER}: {json}")), expected, "{json}");
        }
    }

    #[test]
    fn state_is_read_beside_the_users_lines_unless_its_version_is_newer() {
        let comment = |version| format!("Mine\nManaged by inboxd: {{\"version\":{version}}}\nToo");

        assert_eq!(users_lines(Some(&comment(VERSION))), ["Mine", "Too"]);
        assert!(decode::<Value>(&comment(VERSION)).is_some());
        assert!(decode::<Value>(&comment(VERSION + 1)).is_none());
        assert!(has_state(&comment(VERSION + 1)));
        assert!(!has_state("Mine"));
    }
}
