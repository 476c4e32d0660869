//! Follows what librdkafka delivers from one partition, and notices where the log was cut.
//!
//! Each record has the epoch of the leader that wrote it (KIP-320). Two logs that have a record
//! with the same offset and epoch are equal up to that record.
//!
//! At a seek and after a change of leader, librdkafka asks where its epoch ends. If that is before
//! its offset, it silently goes there. It does not ask at an assignment, and does not notice that a
//! log lacks the whole epoch. At a cut, it also discards the records that it has fetched, although
//! the log may still have them.

/// How many offsets a check reads again. The last one can be a transaction's marker.
const CHECKED_OFFSETS: i64 = 2;

/// One seek is not enough, because the late answer to librdkafka's own reset can overrule it.
const MAX_RETRIES: u8 = 2;

/// A place in a log, which any later owner of the partition can verify.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) offset: i64,
    /// It is unknown if another program has committed the offset, or if the broker has no epochs.
    pub(super) epoch: Option<Epoch>,
}

/// The epoch of the last records before a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Epoch {
    pub(super) number: i32,
    /// The offset of the first of those records that the group has received.
    pub(super) since: i64,
    /// No record before that offset has a higher epoch than this.
    pub(super) previous: i32,
}

impl Position {
    pub(super) fn at(offset: i64) -> Self {
        Self::under_leader(offset, None)
    }

    /// A position of which we only know that no earlier record has a higher epoch than the leader.
    pub(super) fn under_leader(offset: i64, leader_epoch: Option<i32>) -> Self {
        let epoch = leader_epoch.map(|number| Epoch {
            number,
            since: offset,
            previous: number,
        });
        Self { offset, epoch }
    }

    pub(super) fn epoch_number(self) -> Option<i32> {
        self.epoch.map(|epoch| epoch.number)
    }

    /// The epoch, if the group has really received a record that has it.
    fn received_epoch(self) -> Option<Epoch> {
        self.epoch.filter(|epoch| epoch.since < self.offset)
    }

    /// Whether the log that this position belongs to can have this record.
    fn agrees_with(self, record: Entry) -> bool {
        match (self.received_epoch(), record.epoch) {
            (Some(ours), Some(theirs)) if record.offset < ours.since => theirs <= ours.previous,
            (Some(ours), Some(theirs)) => theirs == ours.number,
            _ => true,
        }
    }

    /// The position after the next record.
    fn after(self, record: Entry) -> Self {
        let epoch = record.epoch.map(|number| {
            let previous = match self.received_epoch() {
                Some(old) if old.number == number => return old,
                Some(old) if record.offset > old.since => old.number,
                Some(old) => old.previous,
                None => number,
            };
            Epoch {
                number,
                since: record.offset,
                previous,
            }
        });
        Self {
            offset: record.offset + 1,
            epoch,
        }
    }
}

/// A record or a transaction's marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) offset: i64,
    pub(super) epoch: Option<i32>,
}

/// What becomes of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// It is the next one, and a start at this position delivers it again. If its offset is lower
    /// than the position's, the log was cut there.
    Take(Position),
    /// It was received before, or will be received again.
    Drop,
    /// The log differs from the one that was read, at this offset or earlier.
    Contradiction(i64),
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cursor {
    /// Just after the last entry. For a group without an offset, a survey must first choose it.
    pub(super) next: Option<Position>,
    /// Whether librdkafka must go to [`Cursor::seek_target`] before any of its entries counts.
    pub(super) needs_seek: bool,
    /// The first entry of a later epoch, while it is being checked.
    doubted: Option<Entry>,
    /// Whether that check reads the last records again.
    rereads: bool,
    /// The seeks after a contradiction, since the last sign of progress.
    retries: u8,
}

impl Cursor {
    pub(super) fn at(next: Option<Position>) -> Self {
        Self {
            next,
            ..Self::default()
        }
    }

    /// The rules, in their order:
    ///
    /// 1. Nothing counts while a seek is due.
    /// 2. A later epoch is believed only once a seek has led to it again, whether it begins at the
    ///    position, after a gap, or earlier because the log was cut. That seek makes librdkafka
    ///    verify our epoch, and fetch again what it has discarded.
    /// 3. That seek begins a little earlier. The records there must be those that were read.
    /// 4. Any other entry before the position is a contradiction, and so is an epoch that falls.
    /// 5. Everything else is taken. A gap within an epoch comes from compaction or a transaction.
    pub(super) fn follow(&mut self, entry: Entry) -> Step {
        let Some(next) = self.next.filter(|_| !self.needs_seek) else {
            return Step::Drop;
        };

        // Without an epoch of our own, a seek can only show whether a gap is real.
        let is_verifiable = next.epoch.is_some() || entry.offset > next.offset;
        if entry.epoch > next.epoch_number() && is_verifiable {
            let is_repeated = |it: Entry| it.epoch == entry.epoch && it.offset <= entry.offset;
            if !self.doubted.is_some_and(is_repeated) {
                *self = Self {
                    needs_seek: true,
                    doubted: Some(entry),
                    rereads: next.received_epoch().is_some(),
                    ..Self::at(self.next)
                };
                return Step::Drop;
            }
        } else if !next.agrees_with(entry) {
            let since = next.epoch.map_or(next.offset, |epoch| epoch.since);
            return Step::Contradiction(since.min(entry.offset));
        } else if entry.offset < next.offset && self.rereads {
            return Step::Drop;
        } else if entry.offset < next.offset {
            return Step::Contradiction(entry.offset);
        }

        *self = Self::at(Some(next.after(entry)));
        Step::Take(next)
    }

    /// The offset and the epoch to seek, if a seek is due.
    pub(super) fn seek_target(&self) -> Option<Entry> {
        let next = self.next.filter(|_| self.needs_seek)?;
        let start = self
            .doubted
            .map_or(next.offset, |it| it.offset.min(next.offset));
        let earlier = if self.rereads { CHECKED_OFFSETS } else { 0 };
        Some(Entry {
            offset: (start - earlier).max(0),
            epoch: next.epoch_number(),
        })
    }

    /// Notes that librdkafka's offset is outside the log. The last records may be deleted.
    pub(super) fn note_reset(&mut self) {
        self.rereads = false;
    }

    /// Whether another seek could still explain a contradiction.
    pub(super) fn may_retry(&self) -> bool {
        self.retries < MAX_RETRIES
    }

    pub(super) fn retry(&mut self) {
        self.retries += 1;
        self.needs_seek = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An offset and an epoch, which is -1 if there is none.
    type Pair = (i64, i32);

    fn entry((offset, epoch): Pair) -> Entry {
        let epoch = (epoch >= 0).then_some(epoch);
        Entry { offset, epoch }
    }

    /// Describes what becomes of these entries. Each seek is made at once.
    fn play(cursor: &mut Cursor, entries: &[Pair]) -> String {
        let describe = |pair: &Pair| {
            let step = cursor.follow(entry(*pair));
            let target = cursor.seek_target();
            cursor.needs_seek = false;
            match (step, target) {
                (Step::Take(_), _) => "take".to_owned(),
                (Step::Drop, Some(target)) => format!("seek {}", target.offset),
                (Step::Drop, None) => "drop".to_owned(),
                (Step::Contradiction(cut), _) => format!("differs {cut}"),
            }
        };
        entries.iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    /// It has received epoch 1 up to offset 19, and epoch 3 from 20 to 29.
    fn at_30() -> Cursor {
        let mut cursor = Cursor::at(Some(Position::at(19)));
        play(&mut cursor, &[(19, 1), (20, 3), (20, 3), (29, 3)]);
        cursor
    }

    #[test]
    fn a_cut_is_followed_exactly_and_any_other_change_of_the_log_is_a_contradiction() {
        #[rustfmt::skip]
        let cases: [(&str, &[Pair], &str); 13] = [
            ("compaction", &[(30, 3), (40, 3)], "take, take"),
            ("a new leader", &[(30, 4), (29, 3), (30, 4), (31, 4)], "seek 28, drop, take, take"),
            ("a real gap", &[(35, 4), (35, 4)], "seek 28, take"),
            ("discarded records", &[(35, 4), (30, 3), (35, 4)], "seek 28, take, seek 29"),
            ("a cut", &[(25, 4), (24, 3), (25, 4), (26, 4)], "seek 23, drop, take, take"),
            ("a cut of the whole epoch", &[(15, 4), (14, 1), (15, 4)], "seek 13, drop, take"),
            ("two cuts", &[(27, 5), (25, 4), (25, 4)], "seek 25, seek 23, take"),
            ("an epoch that falls", &[(30, 1)], "differs 20"),
            ("another log of our length", &[(30, 4), (28, 1)], "seek 28, differs 20"),
            ("another log that is shorter", &[(25, 4), (23, 1)], "seek 23, differs 20"),
            ("an epoch that we never saw", &[(15, 4), (13, 2)], "seek 13, differs 13"),
            ("an epoch that is used again", &[(25, 3)], "differs 25"),
            ("a return to the beginning", &[(0, 0)], "differs 0"),
        ];
        for (name, entries, expected) in cases {
            assert_eq!(play(&mut at_30(), entries), expected, "{name}");
        }
    }

    #[test]
    fn a_position_without_a_received_record_is_checked_as_far_as_possible() {
        #[rustfmt::skip]
        let cases: [(&str, Option<i32>, &[Pair], &str); 7] = [
            ("no epochs", None, &[(30, -1), (40, -1), (35, -1)], "take, take, differs 35"),
            ("a foreign offset", None, &[(30, 3)], "take"),
            ("a gap after it", None, &[(35, 3), (35, 3)], "seek 30, take"),
            ("a record before it", None, &[(25, 3)], "differs 25"),
            ("an open transaction of an earlier leader", Some(3), &[(30, 1)], "take"),
            ("a new leader", Some(3), &[(30, 4), (30, 4)], "seek 30, take"),
            ("a cut", Some(3), &[(25, 4), (25, 4)], "seek 25, take"),
        ];
        for (name, leader_epoch, entries, expected) in cases {
            let mut cursor = Cursor::at(Some(Position::under_leader(30, leader_epoch)));
            assert_eq!(play(&mut cursor, entries), expected, "{name}");
        }
    }

    #[test]
    fn a_check_gives_up_the_last_records_if_they_are_deleted_and_its_retries_are_limited() {
        let mut cursor = at_30();
        play(&mut cursor, &[(30, 4)]);
        cursor.note_reset();
        for _ in 0..MAX_RETRIES {
            assert!(cursor.may_retry());
            cursor.retry();
        }
        assert!(!cursor.may_retry());
        assert_eq!(cursor.seek_target(), Some(entry((30, 3))));
        assert_eq!(play(&mut cursor, &[(30, 4), (30, 4)]), "seek 30, take");
        assert!(cursor.may_retry());
    }
}
