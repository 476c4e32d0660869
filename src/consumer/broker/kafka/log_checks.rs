//! Notices that a partition's log was cut or replaced, which librdkafka often misses. It then
//! continues at its old offset, or at the cut, and skips records.

use std::{collections::HashMap, mem, sync::Mutex, time::Duration};

use rdkafka::{Offset, error::KafkaResult};

use super::{
    bookmarks::{Bookmark, Bookmarks},
    log_ends::{self, Answer, Inspector},
    settings::Settings,
    unacknowledged::Partition,
};
use crate::{clock, consumer::lock};

/// How long before its time a mark has its anchor. This is a part of the mark's stored format.
const ANCHOR_AGE_MS: i64 = 60 * 60 * 1_000;

type Offsets = HashMap<Partition, i64>;

/// Compares each mark with its log, and returns the ends of the logs.
///
/// 1. A mark that the log agrees with moves up to the present.
/// 2. Otherwise the bookmark is rewound, as [`find_rewinds`] decides. It gets a mark of the new
///    log, so that one cut causes only one rewind.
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
    let anchors = logs.first_offsets(|_| now_ms - ANCHOR_AGE_MS)?;
    let marked = logs.first_offsets(|partition| before[partition].mark.time_ms)?;
    let rewinds = find_rewinds(&logs, settings, &before, marked)?;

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
        if let Some(&start) = rewinds.get(partition) {
            bookmark.rewind(start);
            mark.position = bookmark.position.unwrap_or(start);
            tracing::warn!(
                offset = mark.position,
                "the log of {partition} was cut or replaced, as by an unclean leader election or \
                 a topic that was created again. The consumer continues from the offset shown in \
                 this log line, and skips the records that the inbox still remembers"
            );
        }
        // An idle partition keeps its time, and so needs no commits.
        if offset > mark.offset || rewinds.contains_key(partition) {
            (mark.time_ms, mark.anchor, mark.offset) = (now_ms, anchors[partition], offset);
        }
        bookmark.set_mark(mark);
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

/// Returns the offset from which to read again, for each log that contradicts its mark. `marked`
/// has the first offsets at the times of the marks. That offset is the lower of the mark's position
/// and this one:
///
/// 1. The anchor, if the log still agrees with it. The apparent cut would be too late, because the
///    records that follow a cut can be older than the mark, as when a producer retries them.
/// 2. Otherwise the beginning, because this may be a new topic.
/// 3. In a group that starts at the end, the apparent cut. It has never wanted the older records.
fn find_rewinds(
    logs: &Logs<'_>,
    settings: &Settings,
    bookmarks: &HashMap<Partition, Bookmark>,
    mut marked: Offsets,
) -> KafkaResult<Offsets> {
    marked.retain(|partition, offset| *offset < bookmarks[partition].mark.offset);
    let mut rewinds = Offsets::new();
    if marked.is_empty() {
        return Ok(rewinds);
    }

    let oldest = log_ends::ask(
        logs.inspector,
        marked.keys(),
        Offset::Beginning,
        logs.timeout,
    )?;
    let anchors = logs.first_offsets(|each| bookmarks[each].mark.time_ms - ANCHOR_AGE_MS)?;
    for (partition, cut) in marked {
        let mark = bookmarks[&partition].mark;
        let sound_until = if settings.starts_at_end() {
            cut
        } else if anchors[&partition] == mark.anchor {
            mark.anchor
        } else {
            0
        };
        let start = sound_until
            .min(mark.position)
            .max(oldest[&partition].clone()?);
        rewinds.insert(partition, start);
    }
    Ok(rewinds)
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
