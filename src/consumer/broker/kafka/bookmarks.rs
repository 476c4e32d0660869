//! What a member commits in each of its partitions: its position, and a mark of the log that the
//! position belongs to.

use std::{collections::HashMap, sync::Mutex};

use super::{mark::Mark, unacknowledged::Partition};

/// The bookmark of each assigned partition. Nothing is committed for a partition that has none.
pub(super) type Bookmarks = Mutex<HashMap<Partition, Bookmark>>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Bookmark {
    /// The first unprocessed offset. It is unknown until a group without an offset begins to read.
    pub(super) position: Option<i64>,
    pub(super) mark: Mark,
    /// Whether the log must be read again from `position`, which cannot advance until then.
    pub(super) is_rewound: bool,
    /// Whether there is a change that librdkafka's background commit could miss.
    pub(super) needs_commit: bool,
}

impl Bookmark {
    pub(super) fn new(position: Option<i64>, mark: Mark) -> Self {
        Self {
            position,
            mark,
            is_rewound: false,
            needs_commit: false,
        }
    }

    /// Follows the consumer's progress.
    pub(super) fn move_to(&mut self, offset: i64) {
        self.position = match self.position {
            Some(position) if self.is_rewound => Some(position.min(offset)),
            _ => Some(offset),
        };
    }

    /// Moves the position back to `offset`, unless it is lower already.
    pub(super) fn rewind(&mut self, offset: i64) {
        self.is_rewound = true;
        self.needs_commit = true;
        self.move_to(offset);
    }

    pub(super) fn set_mark(&mut self, mark: Mark) {
        self.needs_commit |= mark != self.mark;
        self.mark = mark;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_rewind_nor_later_progress_passes_an_unprocessed_record() {
        for (position, expected) in [(Some(5), 5), (Some(100), 7), (None, 7)] {
            let mut bookmark = Bookmark::new(position, Mark::default());
            bookmark.rewind(7);
            bookmark.move_to(101);
            assert_eq!(bookmark.position, Some(expected));
        }
    }
}
