//! Decides what the next duplicate filter contains. `filter_size.rs` chooses its number of buckets.

use std::time::Duration;

use super::{Bound, Day, Filter, Policy, Range, Segment, filter_size::Contents};

/// More segments would let fingerprints expire sooner, but each takes two bytes in every bucket.
const SEGMENTS_PER_RETENTION: i64 = 8;

/// A step adds no further segment beyond this many messages, or this much of partitions. At
/// 125 MB/s, it then reads for two minutes at most, and writes 3.6 GB of temporary files.
const MAX_STEP_MESSAGES: i64 = 128_000_000;
const MAX_STEP_BYTES: u64 = 16_000_000_000;

/// A step's sort spills 28 bytes for each message. The rest is a margin for a wrong estimate.
const TEMP_BYTES_PER_MESSAGE: i64 = 64;

/// A segment that the filter still lacks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingSegment {
    pub(crate) segment: Segment,
    /// The size of its partitions.
    pub(crate) bytes: u64,
}

/// The facts about an inbox from which its next filter follows.
pub(crate) struct FilterPlanner {
    /// The ranges of all partitions that still exist, attached or detached, in order.
    partitions: Vec<Range>,
    has_default_partition: bool,
    closed_before: Day,
    /// The number of days for which a partition is kept, if that is known.
    lifetime_days: i64,
    /// The most days that a segment of several partitions spans.
    segment_days: i64,
    /// The server's `temp_file_limit`, if it has one.
    temp_file_limit_bytes: Option<i64>,
}

/// The next filter: a copy of the current one without the segments whose partitions are gone, plus
/// the next closed partitions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NextFilter {
    /// The positions of the current filter's segments that are copied.
    pub(crate) kept: Vec<usize>,
    /// The segments of the new filter. The kept ones come first, and the last may be extended.
    pub(crate) segments: Vec<Segment>,
    pub(crate) until: Day,
    pub(crate) buckets: i64,
    /// Whether the build pauses, so that its WAL does not delay other commits. It does not while
    /// several partitions are pending: the inserts' searches then load the disk more than the
    /// build does, and every pause prolongs them.
    pub(crate) is_throttled: bool,
}

impl FilterPlanner {
    pub(crate) fn new(
        mut partitions: Vec<Range>,
        has_default_partition: bool,
        closed_before: Day,
        policy: &Policy,
        temp_file_limit_bytes: Option<i64>,
    ) -> Self {
        partitions.sort();
        partitions.dedup();
        let whole_days = |time: Duration| time.as_secs().div_ceil(86_400).cast_signed();
        let retention_days = policy.retention.map_or(0, whole_days);

        // If partitions outlive their retention, longer segments keep the number of segments low.
        let closed = partitions
            .iter()
            .filter(|range| range.ends_by(closed_before.start()));
        let stored_days = retention_days.max(closed.count().try_into().unwrap_or_default());
        let segment_days = (stored_days + SEGMENTS_PER_RETENTION / 2) / SEGMENTS_PER_RETENTION;

        Self {
            partitions,
            has_default_partition,
            closed_before,
            lifetime_days: retention_days + whole_days(policy.removal_delay),
            segment_days: segment_days.max(1),
            temp_file_limit_bytes,
        }
    }

    /// Divides the closed days that `base` does not cover into segments, oldest first. There is
    /// at least one, and their messages are not counted yet.
    pub(crate) fn pending_segments(&self, base: Option<&Filter>) -> Vec<Segment> {
        let uncovered = Segment {
            from: base.map_or(Bound::Min, |base| Bound::At(base.until.start())),
            until: self.closed_before,
            messages: 0,
            copies: 0,
        };

        let mut segments: Vec<Segment> = Vec::new();
        for range in &self.partitions {
            // The range of a detached table can lie within that of another partition.
            let last = segments.last();
            let is_included = last.is_some_and(|last| range.ends_by(last.until.start()));
            if range.overlaps(uncovered.range()) && !is_included {
                let end = range.to.instant().map(Day::containing);
                let partition = Segment {
                    from: range.from,
                    until: end.map_or(uncovered.until, |end| end.min(uncovered.until)),
                    ..uncovered
                };
                self.append(&mut segments, partition);
            }
        }

        // The last step completes the filter, even if the latest closed days have no partition.
        match segments.last_mut() {
            Some(last) => last.until = uncovered.until,
            None => segments.push(uncovered),
        }
        segments
    }

    /// Plans the filter that adds the first of the pending segments to `base`.
    ///
    /// 1. A segment is kept for as long as one of its partitions exists.
    /// 2. As many segments are added as fit into one step, and at least one.
    /// 3. The added partitions join the last segment if it has room for them.
    pub(crate) fn next(&self, base: Option<&Filter>, pending: &[PendingSegment]) -> NextFilter {
        let (kept, kept_segments): (Vec<usize>, Vec<Segment>) = base
            .into_iter()
            .flat_map(|base| base.segments.iter().copied())
            .enumerate()
            .filter(|(_, segment)| self.has_partition_of(*segment))
            .unzip();

        let pending_segments: Vec<Segment> = pending.iter().map(|it| it.segment).collect();
        let contents = Contents {
            base,
            kept: &kept_segments,
            pending: &pending_segments,
        };
        let buckets = contents.choose_buckets(self.lifetime_days);

        let mut segments = contents.kept_in(buckets).collect();
        for &added in &pending_segments[..self.segments_in_next_step(pending)] {
            self.append(&mut segments, added);
        }
        NextFilter {
            kept,
            until: segments
                .last()
                .map_or(self.closed_before, |last| last.until),
            segments,
            buckets,
            is_throttled: self.partitions_in(&pending_segments) <= 1,
        }
    }

    /// Whether a step that adds this many messages is sure to stay below `temp_file_limit`.
    pub(crate) fn has_temp_space_for(&self, messages: i64) -> bool {
        self.temp_file_limit_bytes
            .is_none_or(|limit| messages * TEMP_BYTES_PER_MESSAGE <= limit)
    }

    /// Each step copies the filter, so a step takes all the segments that its limits allow.
    fn segments_in_next_step(&self, pending: &[PendingSegment]) -> usize {
        let (mut messages, mut bytes) = (0, 0);
        for (position, next) in pending.iter().enumerate() {
            messages += next.segment.messages;
            bytes += next.bytes;
            let fits = messages <= MAX_STEP_MESSAGES
                && bytes <= MAX_STEP_BYTES
                && self.has_temp_space_for(messages);
            if !fits {
                return position.max(1);
            }
        }
        pending.len()
    }

    fn append(&self, segments: &mut Vec<Segment>, next: Segment) {
        if let Some(last) = segments.last_mut()
            && let Some(joined) = last.joined_with(next, self.segment_days)
        {
            *last = joined;
        } else {
            segments.push(next);
        }
    }

    fn partitions_in(&self, segments: &[Segment]) -> usize {
        let is_inside = |range: &&Range| segments.iter().any(|it| range.overlaps(it.range()));
        self.partitions.iter().filter(is_inside).count()
    }

    fn has_partition_of(&self, segment: Segment) -> bool {
        let overlaps = |range: &Range| range.overlaps(segment.range());
        // A default partition can hold rows of any day.
        self.has_default_partition || self.partitions.iter().any(overlaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{fixtures::*, inbox::BYPASSED};

    const MILLION: i64 = 1_000_000;

    /// A planner for these partitions, on the day after the last of them.
    fn planner(retention_days: u32, days: impl IntoIterator<Item = u32>) -> FilterPlanner {
        let days: Vec<Day> = days.into_iter().map(day).collect();
        let policy = Policy {
            retention: Some(retention_days * DAY),
            ..Policy::default()
        };
        let ranges = days.iter().copied().map(Range::from).collect();
        FilterPlanner::new(ranges, false, days.last().unwrap().plus(1), &policy, None)
    }

    fn segment(from: u32, until: u32, messages: i64) -> Segment {
        Segment {
            from: Bound::At(at(from, 0)),
            until: day(until),
            messages,
            copies: 0,
        }
    }

    fn pending(segments: &[Segment]) -> Vec<PendingSegment> {
        let without_size = |&segment| PendingSegment { segment, bytes: 0 };
        segments.iter().map(without_size).collect()
    }

    fn filter(buckets: i64, segments: &[Segment]) -> Filter {
        Filter {
            buckets,
            until: segments.last().unwrap().until,
            segments: segments.to_vec(),
            ..Filter::default()
        }
    }

    #[test]
    fn a_segment_spans_an_eighth_of_the_retention() {
        assert_eq!(planner(7, 1..=7).pending_segments(None).len(), 7);
        assert_eq!(
            planner(24, 1..=7).pending_segments(None),
            [segment(1, 4, 0), segment(4, 7, 0), segment(7, 8, 0)]
        );
    }

    #[test]
    fn a_detached_table_within_another_partition_does_not_shorten_its_segment() {
        let mut planner = planner(7, [2, 5]);
        planner.partitions.insert(0, Range::new(at(1, 0), at(5, 0)));
        let expected = [segment(1, 5, 0), segment(5, 6, 0)];
        assert_eq!(planner.pending_segments(None), expected);
    }

    #[test]
    fn a_step_adds_as_many_segments_as_its_limits_allow_and_at_least_one() {
        const GB: u64 = 1_000_000_000;
        for (messages, bytes, temp_file_limit, expected) in [
            (0, 0, Some(0), 7),
            (6 * MILLION, GB, None, 7),
            (60 * MILLION, GB, None, 2),
            (500 * MILLION, GB, None, 1),
            (MILLION, 5 * GB, None, 3),
            (MILLION, 50 * GB, None, 1),
            (MILLION, GB, Some(300 * MILLION), 4),
            (MILLION, GB, Some(0), 1),
        ] {
            let mut planner = planner(7, 1..=7);
            planner.temp_file_limit_bytes = temp_file_limit;
            let pending = Vec::from_iter((1..=7).map(|from| PendingSegment {
                segment: segment(from, from + 1, messages),
                bytes,
            }));
            let next = planner.next(None, &pending);
            assert_eq!(next.until, day(1 + expected), "{messages} in {bytes} bytes");
            assert_eq!(next.segments.len(), expected as usize);
        }
    }

    #[test]
    fn a_build_is_throttled_only_if_a_single_partition_is_pending() {
        let is_throttled = |segments: &[Segment]| {
            let next = planner(24, 1..=3).next(None, &pending(segments));
            next.is_throttled
        };
        assert!(is_throttled(&[segment(3, 4, MILLION)]));
        assert!(!is_throttled(&[segment(1, 4, MILLION)]));
        assert!(!is_throttled(&[1, 2].map(|from| segment(
            from,
            from + 1,
            0
        ))));
    }

    #[test]
    fn an_insert_searches_the_partitions_that_the_filter_lacks_up_to_the_latest_day_with_rows() {
        let end_filter_at = |facts: &mut Facts, number| {
            facts.change_guard(|state| state.filter.as_mut().unwrap().until = day(number));
        };
        cases! {
            given facts = Facts::guarded();
            check facts.inbox().searched_partitions();

            unchanged() => 1;
            end_filter_at(&mut facts, 20) => 3;
            facts.change_guard(|state| state.filter = None) => 5;
            facts.objects().latest_day = Some(day(24).number()) => 3;
            facts.objects().latest_day = Some(BYPASSED.into()) => 5;
        }
    }

    #[test]
    fn a_segment_stays_while_one_of_its_partitions_exists() {
        let base = filter(1_024, &[1, 3, 5].map(|from| segment(from, from + 2, 0)));
        for (days, kept) in [
            (vec![2, 3, 4, 5, 6, 7], vec![0, 1, 2]),
            (vec![3, 4, 5, 6, 7], vec![1, 2]),
            (vec![1, 6, 7], vec![0, 2]),
            (vec![7], vec![]),
        ] {
            let mut planner = planner(16, days);
            let pending = pending(&planner.pending_segments(Some(&base)));
            assert_eq!(planner.next(Some(&base), &pending).kept, kept);

            planner.has_default_partition = true;
            assert_eq!(planner.next(Some(&base), &pending).kept, [0, 1, 2]);
        }
    }

    #[test]
    fn a_filter_without_a_table_version_is_rebuilt() {
        let mut facts = Facts::guarded();
        facts.change_guard(|state| state.filter.as_mut().unwrap().table_version = None);
        assert!(facts.reasons().contains("must be rebuilt"));
    }
}
