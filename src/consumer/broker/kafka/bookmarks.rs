//! What a member commits in each of its partitions: its position, whether it may read on, and a
//! mark of the log that the position belongs to. The last two are the metadata of the group's
//! offset, so their text is a stored format.

use std::{collections::HashMap, sync::Mutex};

use super::{mark::Mark, unacknowledged::Partition};

/// The first word of the metadata, with the number of its format.
const FORMAT: &str = "inboxd:3";

/// The bookmark of each assigned partition. Nothing is committed for a partition that has none.
pub(super) type Bookmarks = Mutex<HashMap<Partition, Bookmark>>;

/// Unless a partition is being read, its records are dropped, and its position stays.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Reading,
    /// librdkafka has left the position by itself, and the next check must choose the start. If the
    /// log was cut, then at `cut` or earlier.
    Suspended { cut: i64 },
    /// A check has chosen the position, and a new client must start there.
    Moved,
    /// No start is safe. Only a reset of the group's offset ends this.
    Halted { cut: i64 },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Bookmark {
    /// The first unprocessed offset. It is unknown until a group without an offset begins to read.
    pub(super) position: Option<i64>,
    pub(super) state: State,
    pub(super) mark: Option<Mark>,
    /// The position at the latest check. This member has only just processed the later records.
    pub(super) checked_position: i64,
    /// The highest timestamp that this member has received since the assignment.
    pub(super) newest_ms: Option<i64>,
    /// Whether there is a change that librdkafka's background commit could miss.
    pub(super) needs_commit: bool,
}

impl Bookmark {
    /// Reads a commit. Its metadata counts only in our format, and only beside the offset for which
    /// it was written: MirrorMaker translates the offset, but copies the metadata unchanged.
    pub(super) fn committed(offset: i64, metadata: &str) -> Self {
        let words = metadata.strip_prefix(&format!("{FORMAT} {offset} "));
        let (state, mark) = words.and_then(parse).unwrap_or_default();
        Self {
            position: Some(offset),
            state,
            mark,
            checked_position: offset,
            ..Self::default()
        }
    }

    /// The metadata to commit with this offset.
    pub(super) fn metadata(&self, offset: i64) -> String {
        let state = match self.state {
            State::Reading | State::Moved => "reading".to_owned(),
            State::Suspended { cut } => format!("suspended {cut}"),
            State::Halted { cut } => format!("halted {cut}"),
        };
        let numbers = self.mark.into_iter().flat_map(Mark::to_numbers);
        let mark: String = numbers.map(|number| format!(" {number}")).collect();
        format!("{FORMAT} {offset} {state}{mark}")
    }

    /// The time just after the newest record that this member or an earlier one has received.
    pub(super) fn read_until_ms(&self) -> Option<i64> {
        let received = self.newest_ms.map(|newest| newest.max(0) + 1);
        received.or(self.mark.map(|mark| mark.read.time_ms))
    }

    /// Follows the consumer's progress.
    pub(super) fn advance_to(&mut self, offset: i64) {
        if self.state == State::Reading {
            self.position = Some(offset);
        }
    }

    /// Stops reading until the next check.
    pub(super) fn suspend(&mut self, cut: i64) {
        if self.state == State::Reading {
            self.set_state(State::Suspended { cut });
        }
    }

    pub(super) fn set_state(&mut self, state: State) {
        self.state = state;
        self.needs_commit = true;
    }

    pub(super) fn set_mark(&mut self, mark: Option<Mark>) {
        self.needs_commit |= mark != self.mark;
        self.mark = mark;
    }
}

/// Reads the words that follow the offset in the metadata.
fn parse(text: &str) -> Option<(State, Option<Mark>)> {
    let mut words = text.split(' ');
    let state = words.next()?;
    let number = |word: &str| word.parse().ok().filter(|number| *number >= 0);
    let numbers: Vec<i64> = words.map(number).collect::<Option<_>>()?;
    let (state, mark) = match (state, numbers.as_slice()) {
        ("reading", mark) => (State::Reading, mark),
        ("suspended", [cut, mark @ ..]) => (State::Suspended { cut: *cut }, mark),
        ("halted", [cut, mark @ ..]) => (State::Halted { cut: *cut }, mark),
        _ => return None,
    };
    Some((state, Mark::from_numbers(mark)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later versions must still understand these texts, so do not change them.
    #[test]
    fn the_metadata_of_format_3_is_read_and_written_unchanged() {
        for (metadata, state, has_mark) in [
            ("inboxd:3 30 reading", State::Reading, false),
            (
                "inboxd:3 30 reading 10 7000 20 8000 30",
                State::Reading,
                true,
            ),
            (
                "inboxd:3 30 suspended 25",
                State::Suspended { cut: 25 },
                false,
            ),
            (
                "inboxd:3 30 halted 5 1 2 3 4 5",
                State::Halted { cut: 5 },
                true,
            ),
        ] {
            let bookmark = Bookmark::committed(30, metadata);
            assert_eq!((bookmark.state, bookmark.mark.is_some()), (state, has_mark));
            assert_eq!(bookmark.metadata(30), metadata);
        }
    }

    #[test]
    fn other_formats_and_the_metadata_of_another_offset_are_ignored() {
        for metadata in [
            "inboxd:3 300 halted 5",
            "inboxd:3 3 reading 10 7000 20 8000 30",
            "inboxd:3 30 reading 10 7000 20 8000",
            "inboxd:3 30 halted -5",
            "inboxd:4 30 halted 5",
            "inboxd:2 30 10 30 30",
            "AgAAAYvP5WgA",
        ] {
            let bookmark = Bookmark::committed(30, metadata);
            assert_eq!(bookmark, Bookmark::committed(30, ""), "{metadata}");
        }
    }

    #[test]
    fn only_a_partition_that_is_being_read_follows_the_progress_or_is_suspended() {
        for state in [
            State::Suspended { cut: 5 },
            State::Moved,
            State::Halted { cut: 5 },
        ] {
            let mut bookmark = Bookmark::committed(7, "");
            bookmark.set_state(state);
            bookmark.advance_to(101);
            bookmark.suspend(0);
            assert_eq!((bookmark.position, bookmark.state), (Some(7), state));
        }
    }
}
