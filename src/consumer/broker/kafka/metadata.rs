//! The metadata of the group's offset in a partition. Its text is a stored format:
//!
//! ```text
//! inboxd:4 OFFSET STATE [CUT] place=HASH [topic=ID] [epoch=NUMBER since=OFFSET previous=NUMBER]
//! ```
//!
//! Every format since 3 begins with the same words up to `CUT`, so a halt stays in all of them.

use std::fmt;

use uuid::Uuid;

use super::cursor::{Epoch, Position};

/// The first word of the metadata, with the number of its format.
const FORMAT: &str = "inboxd:4";

/// The position moves only while a partition is being read. Each `cut` is what a halt would name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Reading,
    /// This may be another log. It is read from its beginning if its first record is recent.
    Unproven {
        cut: i64,
    },
    /// The next survey must choose the start, because librdkafka has left the position, or because
    /// the group has none.
    Suspended {
        cut: i64,
    },
    /// No start is safe. Only a reset of the group's offset or a new topic ends this.
    Halted {
        cut: i64,
    },
}

/// What the group remembers about a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Commit {
    pub(super) position: Position,
    pub(super) state: State,
    /// Tells a topic from its mirrors: see [`place_of`].
    pub(super) place: u64,
    /// Tells a topic from earlier ones of the same name.
    pub(super) topic_id: Option<Uuid>,
}

/// A hash of the cluster's id and the topic's name.
pub(super) fn place_of(cluster_id: &str, topic: &str) -> u64 {
    let name = format!("{cluster_id} {topic}");
    Uuid::new_v5(&Uuid::nil(), name.as_bytes()).as_u64_pair().1
}

impl Commit {
    /// Reads the commit of a partition that is at this place.
    ///
    /// MirrorMaker translates an offset, but copies its metadata unchanged. So the metadata counts
    /// only beside the offset for which it was written, and the id and the epoch count only at the
    /// place where it was written.
    pub(super) fn read(offset: i64, metadata: &str, place: u64) -> Self {
        let mut commit = Self {
            position: Position::at(offset),
            state: State::Reading,
            place,
            topic_id: None,
        };
        let words: Vec<&str> = metadata.split(' ').collect();
        let [format, written_for, state, rest @ ..] = &words[..] else {
            return commit;
        };
        if !format.starts_with("inboxd:") || written_for.parse() != Ok(offset) {
            return commit;
        }

        let cut = rest.first().and_then(|word| word.parse().ok());
        commit.state = match (*state, cut) {
            ("unproven", Some(cut @ 0..)) => State::Unproven { cut },
            ("suspended", Some(cut @ 0..)) => State::Suspended { cut },
            ("halted", Some(cut @ 0..)) => State::Halted { cut },
            _ => State::Reading,
        };

        let field = |name: &str| rest.iter().find_map(|word| word.strip_prefix(name));
        let epoch = || {
            Some(Epoch {
                number: field("epoch=")?.parse().ok()?,
                since: field("since=")?.parse().ok()?,
                previous: field("previous=")?.parse().ok()?,
            })
        };
        if *format == FORMAT && field("place=") == Some(&format!("{place:x}")) {
            commit.topic_id = field("topic=").and_then(|id| id.parse().ok());
            commit.position.epoch = epoch();
        }
        commit
    }
}

impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{FORMAT} {} ", self.position.offset)?;
        match self.state {
            State::Reading => write!(f, "reading")?,
            State::Unproven { cut } => write!(f, "unproven {cut}")?,
            State::Suspended { cut } => write!(f, "suspended {cut}")?,
            State::Halted { cut } => write!(f, "halted {cut}")?,
        }
        write!(f, " place={:x}", self.place)?;
        if let Some(id) = self.topic_id {
            write!(f, " topic={}", id.simple())?;
        }
        if let Some(epoch) = self.position.epoch {
            let (number, since, previous) = (epoch.number, epoch.since, epoch.previous);
            write!(f, " epoch={number} since={since} previous={previous}")?;
        }
        Ok(())
    }
}

/// Later versions must still understand the texts in these tests, so do not change them.
#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: u64 = 0xb9ef_2531_8e0d_a2c6;

    const COMPLETE: &str = "inboxd:4 30 halted 5 place=b9ef25318e0da2c6 \
        topic=0000000000000000000000000000002a epoch=3 since=20 previous=1";

    fn bare(state: State, place: u64) -> Commit {
        Commit {
            state,
            ..Commit::read(30, "", place)
        }
    }

    #[test]
    fn format_4_is_read_and_written_unchanged() {
        assert_eq!(place_of("aW5ib3hkLXRlc3RzLTAwMQ", "orders"), PLACE);
        let mut complete = bare(State::Halted { cut: 5 }, PLACE);
        complete.topic_id = Some(Uuid::from_u128(42));
        complete.position.epoch = Some(Epoch {
            number: 3,
            since: 20,
            previous: 1,
        });

        for (text, commit) in [
            (COMPLETE, complete),
            ("inboxd:4 30 reading place=7", bare(State::Reading, 7)),
            (
                "inboxd:4 30 unproven 5 place=7",
                bare(State::Unproven { cut: 5 }, 7),
            ),
            (
                "inboxd:4 30 suspended 5 place=7",
                bare(State::Suspended { cut: 5 }, 7),
            ),
        ] {
            assert_eq!(Commit::read(30, text, commit.place), commit);
            assert_eq!(commit.to_string(), text);
        }
    }

    #[test]
    fn format_3_a_later_format_and_a_mirror_keep_only_the_state() {
        for (text, state) in [
            ("inboxd:3 30 reading", State::Reading),
            ("inboxd:3 30 reading 10 7000 20 8000 30", State::Reading),
            ("inboxd:3 30 suspended 25", State::Suspended { cut: 25 }),
            ("inboxd:3 30 halted 5 1 2 3 4 5", State::Halted { cut: 5 }),
            ("inboxd:5 30 halted 5 place=7", State::Halted { cut: 5 }),
            (COMPLETE, State::Halted { cut: 5 }),
        ] {
            assert_eq!(Commit::read(30, text, 7), bare(state, 7), "{text}");
        }
    }

    #[test]
    fn other_metadata_and_that_of_another_offset_is_ignored() {
        for text in [
            "inboxd:4 300 halted 5 place=7 epoch=3 since=20 previous=1",
            "inboxd:3 3 halted 5",
            "inboxd:3 30 halted -5",
            "inboxd:2 30 10 30 30",
            "other 30 halted 5",
            "AgAAAYvP5WgA",
        ] {
            assert_eq!(Commit::read(30, text, 7), bare(State::Reading, 7), "{text}");
        }
    }
}
