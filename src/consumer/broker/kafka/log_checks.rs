//! Notices that a partition's log was cut or replaced, which librdkafka often misses. It then
//! continues at its old offset, or at the cut, and skips records.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
    sync::Mutex,
    time::Duration,
};

use rdkafka::{
    Offset,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::{
    bookmarks::{Bookmark, Bookmarks, State},
    log_ends::{self, Answer, Inspector},
    mark::{ANCHOR_AGE_MS, Fact, Mark},
    rewinds::{self, Decision, Facts, Log},
    settings::Settings,
    unacknowledged::Partition,
};
use crate::{clock, consumer::lock};

/// A timestamp that is further ahead than this says nothing about the age of its record.
const MAX_CLOCK_SKEW_MS: i64 = 60 * 1_000;

/// Compares each mark with its log, and returns the ends of the logs.
///
/// 1. A mark that the log agrees with moves up.
/// 2. Otherwise, or if the partition is suspended, [`rewinds::decide`] chooses its start. It gets a
///    mark of the new log, so that one cut causes only one rewind.
/// 3. If a log has no leader or its leader does not answer, the bookmark stays for the next check.
pub(super) fn check(
    inspector: &Inspector,
    settings: &Settings,
    bookmarks: &Bookmarks,
    timeout: Duration,
) -> Answer {
    let check = Check {
        inspector,
        settings,
        bookmarks,
        timeout,
    };
    let assigned: Vec<Partition> = lock(bookmarks).keys().cloned().collect();
    if let Ok(ends) = check.partitions(&assigned)
        && ends.values().all(Result::is_ok)
    {
        return Ok(ends);
    }

    // One broker fails a request for all. Asking for the leaders also tells the inspector of new
    // leaders and partitions, which it would not look for within five minutes.
    let topics: BTreeSet<&String> = assigned.iter().map(|partition| &partition.topic).collect();
    let leaders = log_ends::leaders(inspector, topics, timeout)?;
    let mut ends = HashMap::new();
    let mut by_leader: HashMap<i32, Vec<Partition>> = HashMap::new();
    for partition in assigned {
        if let Some(leader) = leaders.get(&partition) {
            by_leader.entry(*leader).or_default().push(partition);
        } else {
            ends.insert(
                partition,
                Err(KafkaError::MetadataFetch(Code::LeaderNotAvailable)),
            );
        }
    }
    // Every leader is asked before the first error is returned.
    let answers: Vec<Answer> = by_leader
        .values()
        .map(|led| check.partitions(led))
        .collect();
    for answer in answers {
        ends.extend(answer?);
    }
    Ok(ends)
}

/// Checks bookmarks that no other thread has, and returns them. If the check fails, they keep their
/// marks for the next one.
pub(super) fn check_alone(
    inspector: &Inspector,
    settings: &Settings,
    bookmarks: HashMap<Partition, Bookmark>,
    timeout: Duration,
) -> HashMap<Partition, Bookmark> {
    let bookmarks = Mutex::new(bookmarks);
    let _ = check(inspector, settings, &bookmarks, timeout);
    mem::take(&mut *lock(&bookmarks))
}

struct Check<'a> {
    inspector: &'a Inspector,
    settings: &'a Settings,
    bookmarks: &'a Bookmarks,
    timeout: Duration,
}

type Offsets = HashMap<Partition, i64>;

/// The bookmarks of some partitions, as they were when the check began.
type Snapshot = HashMap<Partition, Bookmark>;

/// What one series of questions has shown.
struct Findings {
    before: Snapshot,
    ends: HashMap<Partition, KafkaResult<i64>>,
    now_ms: i64,
    new_marks: HashMap<Partition, Mark>,
    doubtful_logs: HashMap<Partition, Log>,
}

impl Check<'_> {
    fn partitions(&self, partitions: &[Partition]) -> Answer {
        let mut found = self.inspect(partitions)?;
        // If the log was replaced between two questions, the first answers describe the old one.
        if !found.doubtful_logs.is_empty() {
            found = self.inspect(partitions)?;
        }

        let mut bookmarks = lock(self.bookmarks);
        for (partition, old) in &found.before {
            // Another check, a rebalance or librdkafka may have been faster.
            let is_unchanged = |new: &&mut Bookmark| (new.state, new.mark) == (old.state, old.mark);
            let Some(bookmark) = bookmarks.get_mut(partition).filter(is_unchanged) else {
                continue;
            };
            let mark = found.new_marks.get(partition).copied();
            if let Some(log) = found.doubtful_logs.get(partition) {
                self.relocate(partition, bookmark, *log, mark, found.now_ms);
            } else if let Some(Ok(end)) = found.ends.get(partition) {
                self.confirm(bookmark, old.position, *end, mark);
            }
        }
        Ok(found.ends)
    }

    fn inspect(&self, partitions: &[Partition]) -> KafkaResult<Findings> {
        let bookmarks = lock(self.bookmarks);
        let copy = |partition: &Partition| Some((partition.clone(), *bookmarks.get(partition)?));
        let mut before: Snapshot = partitions.iter().filter_map(copy).collect();
        drop(bookmarks);

        let answer = log_ends::ask(self.inspector, before.keys(), Offset::End, self.timeout)?;
        let known = |(partition, end): (&Partition, &KafkaResult<i64>)| {
            Some((partition.clone(), *end.as_ref().ok()?))
        };
        let ends: Offsets = answer.iter().filter_map(known).collect();
        before.retain(|partition, bookmark| {
            ends.contains_key(partition)
                && matches!(bookmark.state, State::Reading | State::Suspended { .. })
        });

        // The order matters. New marks count only if the old ones still hold afterwards.
        let now_ms = clock::now().timestamp_millis();
        let new_marks = self.new_marks(&before, &ends, now_ms)?;
        let doubtful_logs = self.doubtful_logs(&before, &ends, now_ms)?;
        Ok(Findings {
            before,
            ends: answer,
            now_ms,
            new_marks,
            doubtful_logs,
        })
    }

    /// Makes a mark of each log whose answers can be trusted.
    fn new_marks(
        &self,
        before: &Snapshot,
        ends: &Offsets,
        now_ms: i64,
    ) -> KafkaResult<HashMap<Partition, Mark>> {
        let read_ms = |bookmark: &Bookmark| bookmark.read_until_ms().unwrap_or(now_ms).min(now_ms);
        let credible = self.credible_ends(before, ends, now_ms)?;
        let anchors = self.first_offsets(before, |each| read_ms(each) - ANCHOR_AGE_MS)?;
        let read = self.first_offsets(before, read_ms)?;
        let seen = self.first_offsets(before, |_| now_ms)?;

        let mark = |(partition, bookmark): (&Partition, &Bookmark)| {
            let offset =
                |found: &Offsets| found.get(partition).or(credible.get(partition)).copied();
            let mark = Mark {
                read: Fact {
                    time_ms: read_ms(bookmark),
                    offset: offset(&read)?,
                },
                seen: Fact {
                    time_ms: now_ms,
                    offset: offset(&seen)?,
                },
                anchor: offset(&anchors)?,
            };
            Some((partition.clone(), mark))
        };
        Ok(before.iter().filter_map(mark).collect())
    }

    /// Returns the ends that can stand for Kafka's answer that it has no record since a time.
    ///
    /// That answer can be wrong once DeleteRecords has passed a later record. So Kafka must find
    /// the newest record that we know of, or else any record, unless the log is empty. It is
    /// also doubted while we know of a record from the future.
    fn credible_ends(
        &self,
        before: &Snapshot,
        ends: &Offsets,
        now_ms: i64,
    ) -> KafkaResult<Offsets> {
        let found = self.first_offsets(before, |each| each.read_until_ms().unwrap_or(0) - 1)?;
        let is_unknown =
            |each: &&Partition| before[*each].mark.is_none() && !found.contains_key(each);
        let unknown = before.keys().filter(is_unknown);
        let beginnings = log_ends::ask(self.inspector, unknown, Offset::Beginning, self.timeout)?;

        let mut credible = ends.clone();
        credible.retain(|partition, end| match beginnings.get(partition) {
            Some(oldest) => oldest.as_ref().is_ok_and(|oldest| oldest == end),
            None => found.contains_key(partition) && before[partition].newest_ms < Some(now_ms),
        });
        Ok(credible)
    }

    /// Describes the logs that contradict their marks, and those of the suspended partitions.
    fn doubtful_logs(
        &self,
        before: &Snapshot,
        ends: &Offsets,
        now_ms: i64,
    ) -> KafkaResult<HashMap<Partition, Log>> {
        let read_ms = |each: &Bookmark| each.mark.map_or(now_ms, |mark| mark.read.time_ms);
        let seen_ms = |each: &Bookmark| each.mark.map_or(now_ms, |mark| mark.seen.time_ms);
        let or_end = |found: &Offsets, partition: &Partition| {
            *found.get(partition).unwrap_or(&ends[partition])
        };
        let read = self.first_offsets(before, read_ms)?;
        let seen = self.first_offsets(before, seen_ms)?;

        let mut doubtful = before.clone();
        doubtful.retain(|partition, bookmark| {
            let (at_read, at_seen) = (or_end(&read, partition), or_end(&seen, partition));
            let cut = bookmark
                .mark
                .and_then(|mark| mark.apparent_cut(at_read, at_seen));
            cut.is_some() || bookmark.state != State::Reading
        });
        let anchors = self.first_offsets(&doubtful, |each| read_ms(each) - ANCHOR_AGE_MS)?;
        let future = self.first_offsets(&doubtful, |_| now_ms + MAX_CLOCK_SKEW_MS)?;
        let beginnings = log_ends::ask(
            self.inspector,
            doubtful.keys(),
            Offset::Beginning,
            self.timeout,
        )?;

        let mut logs = HashMap::new();
        for (partition, oldest) in beginnings {
            let log = Log {
                oldest: oldest?,
                end: ends[&partition],
                at_anchor: or_end(&anchors, &partition),
                at_read: or_end(&read, &partition),
                at_seen: or_end(&seen, &partition),
                first_from_future: future.get(&partition).copied(),
            };
            logs.insert(partition, log);
        }
        Ok(logs)
    }

    /// Finds the first offset at or after a time, in each log that has such a record.
    fn first_offsets(
        &self,
        bookmarks: &Snapshot,
        time_ms: impl Fn(&Bookmark) -> i64,
    ) -> KafkaResult<Offsets> {
        let question = |(partition, each)| (partition, Offset::Offset(time_ms(each).max(0)));
        let questions = bookmarks.iter().map(question);
        let mut offsets = Offsets::new();
        for (partition, found) in log_ends::ask_at(self.inspector, questions, self.timeout)? {
            offsets.extend(found?.map(|offset| (partition, offset)));
        }
        Ok(offsets)
    }

    /// Updates the bookmark of a sound log. `position` is the one from before the check.
    fn confirm(
        &self,
        bookmark: &mut Bookmark,
        position: Option<i64>,
        end: i64,
        mark: Option<Mark>,
    ) {
        // Without this commit, the next owner would start at a later end.
        if bookmark.position.is_none() && self.settings.starts_at_end() {
            (bookmark.position, bookmark.needs_commit) = (Some(end), true);
        }
        bookmark.checked_position = position.unwrap_or(0);
        // A position beyond the end may belong to another log, for which no mark must vouch. But it
        // is no evidence of that, because an open transaction holds the end back.
        if let Some(mark) = mark
            && position <= Some(end)
        {
            bookmark.set_mark(Some(bookmark.mark.map_or(mark, |old| old.updated_by(mark))));
        }
    }

    /// Moves or halts the bookmark of a doubtful log.
    fn relocate(
        &self,
        partition: &Partition,
        bookmark: &mut Bookmark,
        log: Log,
        new_mark: Option<Mark>,
        now_ms: i64,
    ) {
        let position = bookmark.position.unwrap_or(0);
        let decision = rewinds::decide(&Facts {
            position,
            checked_position: bookmark.checked_position,
            suspected_cut: match bookmark.state {
                State::Suspended { cut } => Some(cut),
                _ => None,
            },
            mark: bookmark.mark,
            log,
            now_ms,
            starts_at_end: self.settings.starts_at_end(),
        });
        tracing::warn!("{}", decision.describe(partition, position));

        match decision {
            Decision::HaltAt(cut) => bookmark.set_state(State::Halted { cut }),
            Decision::SkipToOldest(start)
            | Decision::SkipToEnd(start)
            | Decision::RewindTo(start) => {
                (bookmark.position, bookmark.checked_position) = (Some(start), start);
                bookmark.set_mark(new_mark);
                bookmark.set_state(State::Moved);
            }
        }
    }
}
