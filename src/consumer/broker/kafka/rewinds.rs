//! Decides where a partition continues if its log contradicts the mark, or if librdkafka has left
//! the position. No start is chosen that could skip a record or repeat forgotten work.

use super::{
    mark::{ANCHOR_AGE_MS, Mark},
    unacknowledged::Partition,
};

/// An inbox may have forgotten the records that are older than this.
const MAX_REPEAT_AGE_MS: i64 = 24 * ANCHOR_AGE_MS;

/// What the member knows about one partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) position: i64,
    /// The records from here to `position` were processed a moment ago, whatever their timestamps.
    pub(super) checked_position: i64,
    /// The offset that librdkafka went back to, or at which it gave up.
    pub(super) suspected_cut: Option<i64>,
    pub(super) mark: Option<Mark>,
    pub(super) log: Log,
    pub(super) now_ms: i64,
    pub(super) starts_at_end: bool,
}

/// The log as it is now. Each `at_` field is its first offset at or after a time, or else its end.
#[derive(Debug, Clone, Copy)]
pub(super) struct Log {
    pub(super) oldest: i64,
    pub(super) end: i64,
    /// At the time of the mark's anchor. Without a mark, an hour ago.
    pub(super) at_anchor: i64,
    pub(super) at_read: i64,
    pub(super) at_seen: i64,
    pub(super) first_from_future: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    SkipToOldest(i64),
    SkipToEnd(i64),
    RewindTo(i64),
    /// The log has ended or changed at this offset, or earlier.
    HaltAt(i64),
}

/// The rules, in their order:
///
/// 1. If the log has only lost its oldest records, `auto.offset.reset` decides.
/// 2. Otherwise the start is the lowest of the position, the apparent cut, and one of these:
///    - The anchor, if the log still has it. The apparent cut could be too late, because the
///      records that follow a cut can be older than the mark, as when a producer retries them.
///    - The offset of `read` instead, if it is intact and over an hour old, or if the group starts
///      at the end, and so has never wanted the older records.
///    - The beginning, if this may be another log. That is safe only if the log has no record
///      before the anchor, then or now. Otherwise the partition halts.
/// 3. The partition also halts if that start could repeat a record that is over a day old, or one
///    whose age is unknown because its timestamp is in the future.
pub(super) fn decide(facts: &Facts) -> Decision {
    let Facts {
        position,
        mark,
        log,
        ..
    } = *facts;
    let apparent_cut = mark.and_then(|mark| mark.apparent_cut(log.at_read, log.at_seen));
    if apparent_cut.is_none() && position < log.oldest {
        return if facts.starts_at_end {
            Decision::SkipToEnd(log.end)
        } else {
            Decision::SkipToOldest(log.oldest)
        };
    }

    // librdkafka also returns to the oldest record if it does not know where the log was cut.
    let suspected_cut = facts.suspected_cut.filter(|cut| *cut > log.oldest);
    let bounds = [apparent_cut, suspected_cut].into_iter().flatten();
    let cut = bounds.fold(position.min(log.end), i64::min);
    let was_read_over = |age_ms| mark.is_some_and(|mark| mark.read.time_ms < facts.now_ms - age_ms);

    let sound_until = match mark {
        Some(mark) if log.at_anchor == mark.anchor.max(log.oldest) => {
            let has_all_read = log.at_read >= mark.read.offset;
            if facts.starts_at_end || (has_all_read && was_read_over(ANCHOR_AGE_MS)) {
                mark.read.offset
            } else {
                log.at_anchor
            }
        }
        Some(mark) if mark.anchor <= log.oldest => log.oldest,
        _ if log.at_anchor.min(position) <= log.oldest => log.oldest,
        _ => return Decision::HaltAt(cut),
    };
    let start = sound_until.min(cut).max(log.oldest);

    let is_repeated = |offset: i64| start.max(offset) < facts.checked_position;
    let repeats_old = start < cut && is_repeated(start) && was_read_over(MAX_REPEAT_AGE_MS);
    if repeats_old || log.first_from_future.is_some_and(is_repeated) {
        return Decision::HaltAt(cut);
    }
    Decision::RewindTo(start)
}

impl Decision {
    /// Tells the operator what has happened at the group's `position`, and what to do.
    pub(super) fn describe(self, partition: &Partition, position: i64) -> String {
        let outside = format!("the group's offset {position} is outside the log of {partition}");
        let Partition { topic, number } = partition;
        let reset = format!("--topic {topic}:{number} --reset-offsets --execute");
        match self {
            Self::SkipToOldest(start) => format!(
                "{outside}. The consumer continues with the oldest record, at offset {start}. \
                 Kafka has deleted records that were not processed yet, so raise the topic's \
                 retention"
            ),
            Self::SkipToEnd(start) => format!(
                "{outside}. The consumer skips to the end, at offset {start}, so the records that \
                 the log still has are not processed. To process them, reset the group's offset, \
                 and set auto.offset.reset to earliest"
            ),
            Self::RewindTo(start) => format!(
                "the log of {partition} was cut or replaced, as by an unclean leader election or a \
                 topic that was created again. The consumer continues from offset {start}, and \
                 skips the records that the inbox still remembers"
            ),
            Self::HaltAt(cut) => format!(
                "{partition} is halted, because any start could skip or repeat work: the group's \
                 offset is {position}, but the log has ended or changed at offset {cut} or \
                 earlier. Stop all members, and run kafka-consumer-groups.sh for the group with \
                 one of two resets. `{reset} --to-offset {cut}` skips any earlier records that are \
                 unprocessed, such as those of a topic that was created again. `{reset} \
                 --to-earliest` repeats the work of all records that the inbox has forgotten"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::mark::Fact, Decision::*, *};

    const MINUTE: i64 = 60_000;
    const NOW: i64 = 1_700_000_000_000;

    /// Runs of records: how many there are, and their age in minutes.
    type Records = &'static [(i64, i64)];

    /// Records that the inbox has forgotten.
    const OLD: (i64, i64) = (1_000, 30 * 24 * 60);
    const DAYS_3: i64 = 3 * 24 * 60;

    struct Case {
        /// The log that the consumer has read and marked a minute ago.
        before: Records,
        after: Records,
    }

    fn first_offset(records: Records, time_ms: i64) -> i64 {
        let older = records
            .iter()
            .take_while(|(_, age)| NOW - age * MINUTE < time_ms);
        older.map(|(count, _)| count).sum()
    }

    impl Case {
        fn facts(&self) -> Facts {
            let fact = |time_ms| Fact {
                time_ms,
                offset: first_offset(self.before, time_ms),
            };
            let seen = fact(NOW - MINUTE);
            let youngest = self.before.iter().map(|(_, age)| age).min().unwrap();
            let read = fact((NOW - youngest * MINUTE + 1).min(seen.time_ms));
            let anchor = fact(read.time_ms - ANCHOR_AGE_MS);
            let position = first_offset(self.before, i64::MAX);
            Facts {
                position,
                checked_position: position,
                suspected_cut: None,
                mark: Some(Mark {
                    read,
                    seen,
                    anchor: anchor.offset,
                }),
                log: Log {
                    oldest: 0,
                    end: first_offset(self.after, i64::MAX),
                    at_anchor: first_offset(self.after, anchor.time_ms),
                    at_read: first_offset(self.after, read.time_ms),
                    at_seen: first_offset(self.after, seen.time_ms),
                    first_from_future: Some(first_offset(self.after, NOW + 1))
                        .filter(|offset| *offset < first_offset(self.after, i64::MAX)),
                },
                now_ms: NOW,
                starts_at_end: false,
            }
        }
    }

    const RECENT: Records = &[OLD, (50, 30), (50, 2)];
    const CUT: Records = &[OLD, (50, 30)];

    #[test]
    fn a_log_is_read_again_from_where_it_is_sound_unless_that_could_skip_or_repeat_work() {
        let cases: [(&str, Records, Records, Decision); 14] = [
            ("cut", RECENT, CUT, RewindTo(1_000)),
            (
                "cut and refilled",
                RECENT,
                &[OLD, (50, 30), (99, 0)],
                RewindTo(1_000),
            ),
            (
                "cut before retries",
                RECENT,
                &[OLD, (20, 30), (40, 3)],
                RewindTo(1_000),
            ),
            (
                "lagging",
                &[OLD, (100, 120)],
                &[OLD, (200, 119)],
                RewindTo(1_000),
            ),
            (
                "lagging by days",
                &[OLD, (100, DAYS_3)],
                &[OLD, (50, DAYS_3)],
                HaltAt(1_050),
            ),
            (
                "only old records lost",
                &[OLD, (100, DAYS_3)],
                &[OLD],
                RewindTo(1_000),
            ),
            (
                "cut before the anchor",
                RECENT,
                &[(900, OLD.1)],
                HaltAt(900),
            ),
            (
                "dated ahead",
                &[(100, 30), (900, -DAYS_3)],
                &[(100, 30), (890, -DAYS_3)],
                HaltAt(990),
            ),
            ("new topic", RECENT, &[(2_000, 0)], RewindTo(0)),
            ("new and empty", RECENT, &[], RewindTo(0)),
            ("new after an idle month", &[OLD], &[(5, 0)], RewindTo(0)),
            (
                "new with old records",
                RECENT,
                &[(1_010, DAYS_3), (5, 0)],
                HaltAt(1_010),
            ),
            (
                "a young one replaced",
                &[(25, 2)],
                &[(10, DAYS_3)],
                RewindTo(0),
            ),
            (
                "from the future",
                &[(1, -60), OLD],
                &[(1, -60), (900, OLD.1)],
                HaltAt(901),
            ),
        ];
        for (name, before, after, expected) in cases {
            assert_eq!(decide(&Case { before, after }.facts()), expected, "{name}");
        }
    }

    #[test]
    fn the_position_the_settings_and_librdkafka_can_change_the_start() {
        type Change = fn(&mut Facts);
        let unmarked_tail: Change = |facts| facts.position += 100;
        let cases: [(&str, Records, Records, Change, Decision); 10] = [
            (
                "backlog",
                RECENT,
                CUT,
                |facts| facts.position = 7,
                RewindTo(7),
            ),
            (
                "latest",
                RECENT,
                CUT,
                |facts| facts.starts_at_end = true,
                RewindTo(1_050),
            ),
            (
                "retention and a cut",
                RECENT,
                CUT,
                |facts| {
                    (facts.log.oldest, facts.log.at_anchor) = (1_020, 1_020);
                },
                RewindTo(1_020),
            ),
            (
                "cut after the mark",
                &[OLD],
                &[OLD, (50, 0)],
                unmarked_tail,
                RewindTo(1_000),
            ),
            (
                "exact cut",
                RECENT,
                RECENT,
                |facts| facts.suspected_cut = Some(990),
                RewindTo(990),
            ),
            (
                "reset",
                RECENT,
                CUT,
                |facts| facts.suspected_cut = Some(0),
                RewindTo(1_000),
            ),
            (
                "old backlog",
                &[OLD],
                &[(900, OLD.1)],
                |facts| {
                    (facts.checked_position, facts.position) = (0, 500);
                },
                RewindTo(0),
            ),
            (
                "no mark",
                RECENT,
                CUT,
                |facts| facts.mark = None,
                HaltAt(1_050),
            ),
            (
                "no mark, young log",
                RECENT,
                &[(5, 0)],
                |facts| facts.mark = None,
                RewindTo(0),
            ),
            (
                "deleted",
                RECENT,
                RECENT,
                |facts| {
                    (facts.position, facts.log.oldest) = (7, 500);
                },
                SkipToOldest(500),
            ),
        ];
        for (name, before, after, change, expected) in cases {
            let mut facts = Case { before, after }.facts();
            change(&mut facts);
            assert_eq!(decide(&facts), expected, "{name}");
        }
    }
}
