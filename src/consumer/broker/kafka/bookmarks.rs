//! The state of one assigned partition: its position, the log that the position belongs to, and
//! whether it may be read. Only the polling thread changes it.

use std::{collections::HashMap, mem, time::Instant};

use chrono::{DateTime, TimeDelta, Utc};
use rdkafka::Offset;
use uuid::Uuid;

use super::{
    cursor::{Cursor, Entry, Position, Step},
    errors::Ending,
    metadata::{Commit, State},
    partition::Partition,
    settings::ResetPolicy,
    survey::{Log, Survey},
    suspensions::{self, Decision, Facts},
    unacknowledged::{Ticket, Unacknowledged},
};
use crate::clock;

/// An inbox may have forgotten the records that are older than this.
const MAX_REPEAT_AGE: TimeDelta = TimeDelta::days(1);

/// The bookmark of each assigned partition. Removing one revokes its records, and ends its commits.
pub(super) type Bookmarks = HashMap<Partition, Bookmark>;

pub(super) struct Bookmark {
    partition: Partition,
    state: State,
    place: u64,
    topic_id: Option<Uuid>,
    pub(super) cursor: Cursor,
    pub(super) unacknowledged: Unacknowledged,
    /// The log in the latest survey.
    log: Option<Log>,
    /// A survey that was asked for before this time says nothing about the present state.
    changed_at: Instant,
    /// Whether librdkafka has been told where to start.
    has_started: bool,
    /// Whether the position was moved to where only a new client can safely start. A seek is not
    /// enough, because librdkafka's own reset can overrule it.
    is_moved: bool,
    /// The position that was last passed to librdkafka.
    stored: Option<Position>,
    /// Whether there is a change that librdkafka's background commit could miss.
    pub(super) needs_commit: bool,
}

impl Bookmark {
    /// The bookmark of a group without an offset. Surveys count for it from `since` on.
    pub(super) fn new(
        partition: Partition,
        place: u64,
        topic_id: Option<Uuid>,
        since: Instant,
    ) -> Self {
        Self {
            partition,
            state: State::Suspended { cut: 0 },
            place,
            topic_id,
            cursor: Cursor::default(),
            unacknowledged: Unacknowledged::default(),
            log: None,
            changed_at: since,
            has_started: false,
            is_moved: false,
            stored: None,
            needs_commit: false,
        }
    }

    /// Continues with what the group has committed.
    pub(super) fn resume(&mut self, commit: Commit) {
        (self.state, self.topic_id) = (commit.state, commit.topic_id);
        (self.cursor.next, self.stored) = (Some(commit.position), Some(commit.position));
        self.warn_of_halt();
    }

    /// Returns where librdkafka must start, which it is about to do.
    pub(super) fn start(&mut self) -> Offset {
        self.has_started = true;
        match (self.state, self.cursor.next) {
            (State::Reading | State::Suspended { .. }, Some(next)) => Offset::Offset(next.offset),
            // Nothing is read there, and this is never outside the log.
            (State::Halted { .. }, _) => Offset::End,
            _ => Offset::Beginning,
        }
    }

    pub(super) fn is_read(&self) -> bool {
        !self.is_moved && matches!(self.state, State::Reading | State::Unproven { .. })
    }

    pub(super) fn is_suspended(&self) -> bool {
        matches!(self.state, State::Suspended { .. })
    }

    /// Says why the partition is halted, if it is.
    pub(super) fn describe_halt(&self) -> Option<String> {
        let State::Halted { cut } = self.state else {
            return None;
        };
        let offset = self.position()?.offset;
        Some(suspensions::describe_halt(&self.partition, offset, cut))
    }

    /// Where a start would deliver every unprocessed record again.
    fn position(&self) -> Option<Position> {
        let unfinished = self.unacknowledged.first().filter(|_| !self.is_moved);
        unfinished.or(self.cursor.next)
    }

    /// Returns the ticket of a record, unless the record must be dropped.
    pub(super) fn receive(&mut self, record: Entry, time: Option<DateTime<Utc>>) -> Option<Ticket> {
        if let (State::Unproven { cut }, false) = (self.state, self.is_moved) {
            // A timestamp that is far ahead says nothing about the age of its record.
            if time.is_some_and(|time| (clock::now() - time).abs() <= MAX_REPEAT_AGE) {
                let start = self
                    .log
                    .map_or(record.offset, |log| log.oldest.min(record.offset));
                suspensions::warn_of_rewind(&self.partition, start);
                self.cursor = Cursor::at(Some(Position::at(start)));
                self.set_state(State::Reading);
            } else {
                self.halt(cut);
            }
        }
        let start = self.follow(record)?;
        Some(self.unacknowledged.add(start))
    }

    /// Moves past a record or a marker, and returns the position before it, unless it is dropped.
    pub(super) fn follow(&mut self, entry: Entry) -> Option<Position> {
        if self.is_moved || self.state != State::Reading {
            return None;
        }
        match self.cursor.follow(entry) {
            Step::Take(start) => {
                if entry.offset < start.offset {
                    suspensions::warn_of_rewind(&self.partition, entry.offset);
                }
                return Some(start);
            }
            Step::Drop => {}
            Step::Contradiction(cut) => self.set_state(State::Suspended { cut }),
        }
        None
    }

    /// Suspends the partition, because librdkafka is about to return to the beginning of the log.
    pub(super) fn overrule_reset(&mut self) {
        if let (State::Reading, false, Some(next)) = (self.state, self.is_moved, self.cursor.next) {
            self.cursor.note_reset();
            self.set_state(State::Suspended { cut: next.offset });
        }
    }

    /// Compares the bookmark with what the brokers say, and returns why the client must end.
    pub(super) fn compare(&mut self, survey: &Survey, policy: ResetPolicy) -> Option<Ending> {
        if survey.asked_at < self.changed_at {
            return None;
        }
        if let Some(id) = survey.topic_id(&self.partition.topic) {
            self.compare_topic_id(id);
        }

        let mut ending = None;
        if let Some(log) = survey.log(&self.partition) {
            // Without an answer about the id, this could be the log of another topic.
            if let State::Suspended { cut } = self.state
                && survey.topic_ids.contains_key(&self.partition.topic)
            {
                ending = self.choose_start(cut, log, policy);
            }
            ending = ending.or(self.compare_leader(log));
        }
        let moved = Ending::NewClient("a partition must start at another offset");
        ending.or(self.is_moved.then_some(moved))
    }

    fn compare_topic_id(&mut self, id: Uuid) {
        match self.topic_id.replace(id) {
            Some(old) if old == id => {}
            Some(_) => self.move_to(Position::at(0), State::Unproven { cut: 0 }),
            None => self.needs_commit = true,
        }
    }

    fn compare_leader(&mut self, log: Log) -> Option<Ending> {
        let earlier = self.log.replace(log).and_then(|log| log.leader_epoch);
        let (next, epoch) = (self.cursor.next?, log.leader_epoch?);
        if self.state != State::Reading {
            return None;
        }

        // At the end of a log, no record brings an epoch for a position that lacks one.
        if next.epoch.is_none() && next.offset == log.end {
            self.cursor.next = Some(Position::under_leader(log.end, Some(epoch)));
        }
        // A new leader may have cut the log, and no further record may arrive to show it. A seek
        // makes librdkafka verify the position. The leader that wrote the last record needs none.
        let known = earlier.or(next.epoch_number());
        self.cursor.needs_seek |= known.is_some_and(|known| known != epoch);
        (earlier > Some(epoch)).then_some(Ending::NewClient("the epoch of a leader has fallen"))
    }

    fn choose_start(&mut self, cut: i64, log: Log, policy: ResetPolicy) -> Option<Ending> {
        let end = Position::under_leader(log.end, log.leader_epoch);
        let Some(position) = self.cursor.next else {
            // This is committed at once, or the next owner would start at a later end.
            match policy {
                // librdkafka has started there too, so no new client is needed.
                ResetPolicy::Earliest => {
                    self.cursor = Cursor::at(Some(Position::at(log.oldest)));
                    self.cursor.needs_seek = self.has_started;
                    self.set_state(State::Reading);
                }
                ResetPolicy::Latest => self.move_to(end, State::Reading),
                ResetPolicy::Error => {}
            }
            return None;
        };

        let (partition, offset) = (&self.partition, position.offset);
        let outside = format!("the group's offset {offset} is outside the log of {partition}");
        let decision = suspensions::decide(&Facts {
            position,
            cut,
            may_retry: self.cursor.may_retry(),
            log,
            policy,
        });
        match decision {
            Decision::Retry => {
                self.cursor.retry();
                self.set_state(State::Reading);
                return None;
            }
            Decision::SkipToOldest(start) => {
                tracing::warn!(
                    "{outside}. The consumer continues with the oldest record, at offset {start}. \
                     Kafka has deleted records that were not processed yet, so raise the topic's \
                     retention"
                );
                self.move_to(Position::at(start), State::Reading);
            }
            Decision::SkipToEnd(start) => {
                tracing::warn!(
                    "{outside}. The consumer skips to the end, at offset {start}, so the records \
                     that the log still has are not processed. To process them, reset the group's \
                     offset, and set auto.offset.reset to earliest"
                );
                self.move_to(end, State::Reading);
            }
            // It stays suspended, so that each start ends in the same way.
            Decision::Refuse => {}
            Decision::StartOver(cut) => self.move_to(position, State::Unproven { cut }),
            Decision::HaltAt(cut) => self.halt(cut),
        }
        // Under `error`, anything but a cut that Kafka names ends the run.
        (policy == ResetPolicy::Error).then_some(Ending::NoValidOffset(outside))
    }

    /// Returns what to commit, if it has changed since the last call, and whether that needs a
    /// commit of its own. librdkafka's background commit sends only offsets that have risen.
    pub(super) fn take_change(&mut self) -> Option<(Commit, bool)> {
        let position = self.position()?;
        let old = self.stored.replace(position);
        let needs_commit = mem::take(&mut self.needs_commit);
        if old == Some(position) && !needs_commit {
            return None;
        }

        let commit = Commit {
            position,
            state: self.state,
            place: self.place,
            topic_id: self.topic_id,
        };
        let has_risen = old.is_some_and(|old| old.offset < position.offset);
        Some((commit, needs_commit || !has_risen))
    }

    fn move_to(&mut self, position: Position, state: State) {
        (self.cursor, self.is_moved) = (Cursor::at(Some(position)), self.has_started);
        self.set_state(state);
    }

    fn halt(&mut self, cut: i64) {
        self.set_state(State::Halted { cut });
        self.warn_of_halt();
    }

    fn warn_of_halt(&self) {
        if let Some(halt) = self.describe_halt() {
            tracing::warn!("{halt}");
        }
    }

    fn set_state(&mut self, state: State) {
        (self.state, self.changed_at, self.needs_commit) = (state, Instant::now(), true);
    }
}
