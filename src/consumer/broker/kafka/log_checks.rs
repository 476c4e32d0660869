//! Notices that a partition's log was cut or replaced, which librdkafka often misses. It then
//! continues at its old offset, or at the cut, and skips records.

use std::{collections::HashMap, time::Duration};

use rdkafka::{Offset, error::KafkaResult};

use super::{
    bookmarks::{Bookmark, Bookmarks},
    log_ends::{self, Answer, Inspector},
    settings::Settings,
    unacknowledged::Partition,
};
use crate::{clock, consumer::lock};

/// A log that has no record this close before its mark's time may be a new topic with old
/// timestamps, so none of its records counts as processed.
const LONGEST_CUT_MS: i64 = 60 * 60 * 1_000;

type Offsets = HashMap<Partition, i64>;

/// Compares each mark with its log, and returns the ends of the logs.
///
/// 1. A mark that the log agrees with moves up to the present.
/// 2. Otherwise the bookmark is rewound to the cut, or to the mark's position if that is lower. It
///    gets a mark of the new log, so that one cut causes only one rewind.
/// 3. If a log has no leader or a request fails, the mark stays for the next check.
pub(super) fn check(
    inspector: &Inspector,
    settings: &Settings,
    bookmarks: &Bookmarks,
    timeout: Duration,
) -> Answer {
    // The order matters. Positions and new marks count only if the old marks still hold afterwards.
    let before = lock(bookmarks).clone();
    let ends = log_ends::ask(inspector, before.keys(), Offset::End, timeout)?;
    let logs = Logs {
        inspector,
        ends: &ends,
        timeout,
    };
    let now_ms = clock::now().timestamp_millis();
    let present = logs.first_offsets(|_| now_ms)?;
    let marked = logs.first_offsets(|partition| before[partition].mark.time_ms)?;
    let cuts = find_cuts(&logs, settings, &before, &marked)?;

    for (partition, bookmark) in lock(bookmarks).iter_mut() {
        let (Some(old), Some(&offset)) = (before.get(partition), present.get(partition)) else {
            continue;
        };
        // Another check or a rebalance has been faster, or the member is about to be replaced.
        if bookmark.mark != old.mark || old.is_rewound {
            continue;
        }

        let mut mark = old.mark;
        mark.position = old.position.unwrap_or(mark.position);
        if let Some(&cut) = cuts.get(partition) {
            bookmark.rewind(cut);
            mark.position = bookmark.position.unwrap_or(cut);
            tracing::warn!(
                offset = mark.position,
                "the log of {partition} was cut or replaced, as by an unclean leader election or \
                 a topic that was created again. The consumer continues from the offset shown in \
                 this log line, and skips the records that it has already processed"
            );
        }
        // An idle partition keeps its time, and so needs no commits.
        if offset > mark.offset || cuts.contains_key(partition) {
            (mark.time_ms, mark.offset) = (now_ms, offset);
        }
        bookmark.set_mark(mark);
    }
    Ok(ends)
}

/// Returns the offset from which to read again, for each log that contradicts its mark. `marked`
/// has the first offsets at the times of the marks.
fn find_cuts(
    logs: &Logs<'_>,
    settings: &Settings,
    bookmarks: &HashMap<Partition, Bookmark>,
    marked: &Offsets,
) -> KafkaResult<Offsets> {
    let mut cuts = marked.clone();
    cuts.retain(|partition, offset| *offset < bookmarks[partition].mark.offset);
    if cuts.is_empty() {
        return Ok(cuts);
    }

    let oldest = log_ends::ask(logs.inspector, cuts.keys(), Offset::Beginning, logs.timeout)?;
    let recent = logs.first_offsets(|each| bookmarks[each].mark.time_ms - LONGEST_CUT_MS)?;
    for (partition, cut) in &mut cuts {
        let is_same_log = recent[partition] < *cut;
        // A group that starts at the end has never wanted the oldest records.
        let processed = if is_same_log || settings.starts_at_end() {
            bookmarks[partition].mark.position.min(*cut)
        } else {
            0
        };
        *cut = processed.max(oldest[partition].clone()?);
    }
    Ok(cuts)
}

/// The logs of one check.
struct Logs<'a> {
    inspector: &'a Inspector,
    ends: &'a HashMap<Partition, KafkaResult<i64>>,
    timeout: Duration,
}

impl Logs<'_> {
    /// Finds the first offset at or after a time in each log that has a leader. If a log has no
    /// such record, that is its end.
    fn first_offsets(&self, time_ms: impl Fn(&Partition) -> i64) -> KafkaResult<Offsets> {
        let mut offsets = Offsets::new();
        for (partition, end) in self.ends {
            if let Ok(end) = end {
                offsets.insert(partition.clone(), *end);
            }
        }

        let question = |partition| (partition, Offset::Offset(time_ms(partition).max(0)));
        let questions = offsets.keys().map(question);
        for (partition, found) in log_ends::ask_at(self.inspector, questions, self.timeout)? {
            if let Some(offset) = found? {
                offsets.insert(partition, offset);
            }
        }
        Ok(offsets)
    }
}
