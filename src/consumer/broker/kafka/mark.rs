//! A fact about a partition's log that stays true unless the log is cut or replaced: in a log that
//! only grows, the first offset at or after a fixed time never falls.
//!
//! A mark is committed as the metadata of the group's offset, so its text is a stored format.

use std::fmt;

/// The first word of the metadata, with the number of its format.
const FORMAT: &str = "inboxd:2";

/// The format without an anchor.
const FORMAT_1: &str = "inboxd:1";

/// Every record before `offset` is older than `time_ms`. The default is true of any log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) time_ms: i64,
    /// The first offset at or after a fixed while before `time_ms`. If the log still has the
    /// same, it was only cut. Otherwise it may be another log.
    pub(super) anchor: i64,
    pub(super) offset: i64,
    /// The group's position when the log last agreed with the mark. A later position may belong to
    /// another log.
    pub(super) position: i64,
}

impl Mark {
    /// Returns `None` for the metadata of another program, or of a later format.
    pub(super) fn parse(metadata: &str) -> Option<Self> {
        let words: Vec<&str> = metadata.split(' ').collect();
        let (time_ms, anchor, offset, position) = match words[..] {
            [FORMAT, time_ms, anchor, offset, position] => (time_ms, anchor, offset, position),
            [FORMAT_1, time_ms, offset, position] => (time_ms, "0", offset, position),
            _ => return None,
        };
        let number = |word: &str| word.parse().ok().filter(|number| *number >= 0);
        Some(Self {
            time_ms: number(time_ms)?,
            anchor: number(anchor)?,
            offset: number(offset)?,
            position: number(position)?,
        })
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            time_ms,
            anchor,
            offset,
            position,
        } = self;
        write!(f, "{FORMAT} {time_ms} {anchor} {offset} {position}")
    }
}
