//! Chooses the number of buckets of the next duplicate filter.
//!
//! A fingerprint does not say which of two buckets it belongs to after a split, so both get a copy.
//! Those copies stay until their segment expires, which makes growth expensive.

use super::{Filter, Segment, filter::are_many_missing};

/// A filter is sized for at most this many messages in an average bucket.
const BUCKET_SIZE: i64 = 128;

/// The filter grows above this average. The margin keeps noise from causing that.
const FULL_BUCKET_SIZE: i64 = BUCKET_SIZE * 3 / 2;

/// Above this average of fingerprints, which includes the copies, a full filter grows whatever that
/// costs. A split makes no bucket smaller, and only halves the rate at which it fills. Each further
/// doubling of the messages then adds 96 fingerprints, which leaves room for 50 billion messages.
const CROWDED_FINGERPRINTS: i64 = 600;

/// A merge leaves at most this many fingerprints in an average bucket. One has room for 1,900.
const MAX_MERGED_FINGERPRINTS: i64 = 1_500;

/// With fewer buckets, the planner would not use the filter's index. inboxd needs that index's scan
/// counter to count duplicates.
const MIN_BUCKETS: i64 = 1_024;

/// A filter with this many times the buckets that it needs shrinks.
const OVERSIZE_FACTOR: i64 = 4;

/// The most that a filter may take in order to prepare for messages that have not arrived yet.
/// Unused space in its pages comes on top, and brings it to about 16 bytes.
const MAX_BYTES_PER_MESSAGE: i64 = 14;

const BYTES_PER_FINGERPRINT: i64 = 4;

/// The header of a bucket's row, the ends of its segments, and its index entry.
const BYTES_PER_BUCKET: i64 = 80;

/// What the next filter will hold once it is complete.
pub(super) struct Contents<'a> {
    pub(super) base: Option<&'a Filter>,
    /// The segments that are copied from `base`.
    pub(super) kept: &'a [Segment],
    /// The segments that are read from their partitions, in this step or a later one.
    pub(super) pending: &'a [Segment],
}

impl Contents<'_> {
    /// The number of buckets, if each partition is kept for `lifetime_days`.
    ///
    /// 1. The aim is the number that the filter will need after a full retention.
    /// 2. A filter keeps its number unless that misses the aim by a wide margin.
    /// 3. It grows towards the aim only as far as it stays small for the messages that it has, or
    ///    as those messages need the room.
    /// 4. It shrinks towards the aim as far as its merged buckets stay usable.
    pub(super) fn choose_buckets(&self, lifetime_days: i64) -> i64 {
        let expected = self.expected_messages(lifetime_days);
        let aim = buckets_for(expected, BUCKET_SIZE);
        let needed = buckets_for(expected, FULL_BUCKET_SIZE);

        let mut buckets = self.current_buckets();
        if self.base.is_none() || buckets < needed {
            while buckets < aim && self.should_double(buckets) {
                buckets *= 2;
            }
        } else if buckets >= needed * OVERSIZE_FACTOR {
            while buckets > aim && self.may_merge_into(buckets / 2) {
                buckets /= 2;
            }
        }
        buckets
    }

    /// The kept segments, as they are in a filter with this many buckets.
    pub(super) fn kept_in(&self, buckets: i64) -> impl Iterator<Item = Segment> {
        let current = self.current_buckets();
        let (split, merged) = ((buckets / current).max(1), (current / buckets).max(1));
        self.kept.iter().map(move |&segment| Segment {
            copies: (segment.fingerprints() * split / merged - segment.messages).max(0),
            ..segment
        })
    }

    fn current_buckets(&self) -> i64 {
        self.base.map_or(0, |base| base.buckets).max(MIN_BUCKETS)
    }

    fn should_double(&self, buckets: i64) -> bool {
        let messages: i64 = self.segments().map(|segment| segment.messages).sum();
        let doubled = buckets * 2;
        let bytes =
            self.fingerprints_in(doubled) * BYTES_PER_FINGERPRINT + doubled * BYTES_PER_BUCKET;
        let is_full = messages > buckets * FULL_BUCKET_SIZE;
        let is_crowded = self.fingerprints_in(buckets) > buckets * CROWDED_FINGERPRINTS;
        bytes <= messages * MAX_BYTES_PER_MESSAGE || (is_full && is_crowded)
    }

    fn may_merge_into(&self, buckets: i64) -> bool {
        // Each missing bucket can make another merged bucket missing, so their share grows.
        let missing = self.base.map_or(0, |base| base.missing_buckets);
        self.fingerprints_in(buckets) <= buckets * MAX_MERGED_FINGERPRINTS
            && !are_many_missing(missing, buckets)
    }

    fn fingerprints_in(&self, buckets: i64) -> i64 {
        let segments = self.kept_in(buckets).chain(self.pending.iter().copied());
        segments.map(Segment::fingerprints).sum()
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.kept.iter().chain(self.pending)
    }

    /// The number of messages in the filter after a full retention at the average rate of its
    /// segments. An adopted table counts with its rows, but says nothing about that rate.
    fn expected_messages(&self, lifetime_days: i64) -> i64 {
        let mut adopted = 0;
        let mut daily = 0;
        let mut busy_days = 0;
        for segment in self.segments().filter(|segment| segment.messages > 0) {
            match segment.days() {
                Some(days) => {
                    daily += segment.messages;
                    busy_days += days;
                }
                None => adopted += segment.messages,
            }
        }

        let per_day = daily / busy_days.max(1);
        adopted + daily.max(per_day * lifetime_days)
    }
}

/// The smallest power of two of buckets that holds the messages at this average size.
fn buckets_for(messages: i64, bucket_size: i64) -> i64 {
    let mut buckets = MIN_BUCKETS;
    while buckets * bucket_size < messages {
        buckets *= 2;
    }
    buckets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{
        fixtures::*,
        inbox::{Bound, Day, FilterPlanner, PendingSegment, Policy, Range},
    };

    const MILLION: i64 = 1_000_000;

    /// These rates fill the buckets to every degree between two doublings.
    const RATES: [i64; 6] = [
        13_000,
        24_000,
        1_050_000,
        1_300_000,
        1_570_000,
        50 * MILLION,
    ];

    fn one_day(number: u32, messages: i64) -> Segment {
        Segment {
            from: Bound::At(at(number, 0)),
            until: day(number + 1),
            messages,
            copies: 0,
        }
    }

    /// The buckets with a retention of 7 days, after a filter with one segment.
    fn buckets_after(base: &Filter, kept: Segment, messages: i64) -> i64 {
        let contents = Contents {
            base: Some(base),
            kept: &[kept],
            pending: &[one_day(2, messages)],
        };
        contents.choose_buckets(8)
    }

    fn filter(buckets: i64, missing_buckets: i64) -> Filter {
        Filter {
            buckets,
            missing_buckets,
            ..Filter::default()
        }
    }

    #[test]
    fn the_buckets_are_chosen_for_a_full_retention_and_change_only_by_a_wide_margin() {
        let first_day = one_day(1, MILLION);
        let adopted = Segment {
            from: Bound::Min,
            ..first_day
        };
        for (first, expected) in [(first_day, 65_536), (adopted, 8_192)] {
            let contents = Contents {
                base: None,
                kept: &[],
                pending: &[first],
            };
            assert_eq!(contents.choose_buckets(8), expected);
        }

        for (current, messages, expected) in [
            (65_536, 0, 65_536),
            (65_536, 2 * MILLION, 65_536),
            (65_536, 3 * MILLION, 131_072),
            (131_072, MILLION, 131_072),
            (262_144, MILLION, 65_536),
        ] {
            let next = buckets_after(&filter(current, 0), first_day, messages);
            assert_eq!(next, expected, "{current} buckets, {messages} messages");
        }
    }

    #[test]
    fn a_merge_stops_before_many_buckets_are_missing_or_overfull() {
        let quiet_day = one_day(1, 16_000);
        let full_of_copies = Segment {
            copies: 65_536 * 1_495,
            ..quiet_day
        };
        for (missing, kept, expected) in [
            (10, quiet_day, 1_024),
            (100, quiet_day, 16_384),
            (1_000, quiet_day, 65_536),
            (0, full_of_copies, 4_096),
        ] {
            let next = buckets_after(&filter(65_536, missing), kept, 16_000);
            assert_eq!(next, expected, "{missing} missing, {kept:?}");
        }
    }

    /// An inbox whose filter is planned each night. It keeps its own account of the buckets.
    #[derive(Default)]
    struct Model {
        filter: Option<Filter>,
        partitions: Vec<ModelPartition>,
    }

    struct ModelPartition {
        day: Day,
        messages: i64,
        /// The fewest buckets that the filter has had since this partition was added.
        fewest_buckets: i64,
    }

    impl Model {
        fn night(&mut self, retention_days: u32, messages: i64) {
            let policy = Policy {
                retention: Some(retention_days * DAY),
                ..Policy::default()
            };
            let base = self.filter.as_ref();
            let yesterday = base.map_or(day(1), |base| base.until);
            self.partitions.push(ModelPartition {
                day: yesterday,
                messages,
                fewest_buckets: i64::MAX,
            });

            let stored = self
                .partitions
                .iter()
                .rev()
                .take(retention_days as usize + 1);
            let ranges = stored.map(|it| Range::from(it.day)).collect();
            let planner = FilterPlanner::new(ranges, false, yesterday.plus(1), &policy, None);
            let segment = Segment {
                messages,
                ..planner.pending_segments(base)[0]
            };
            let next = planner.next(base, &[PendingSegment { segment, bytes: 0 }]);

            let oldest = next.segments[0].from;
            self.partitions
                .retain(|it| Bound::At(it.day.start()) >= oldest);
            for partition in &mut self.partitions {
                partition.fewest_buckets = partition.fewest_buckets.min(next.buckets);
            }
            self.filter = Some(Filter {
                buckets: next.buckets,
                until: next.until,
                segments: next.segments,
                ..Filter::default()
            });
        }

        /// Returns the most bytes per message and fingerprints per bucket during these nights.
        fn live(&mut self, nights: u32, retention_days: u32, messages: i64) -> (i64, i64) {
            let (mut bytes, mut fingerprints) = (0, 0);
            for _ in 0..nights {
                self.night(retention_days, messages);
                bytes = bytes.max(self.bytes_per_message());
                fingerprints = fingerprints.max(self.fingerprints_per_bucket());
            }
            (bytes, fingerprints)
        }

        fn fingerprints_per_bucket(&self) -> i64 {
            let thousandths = |it: &ModelPartition| it.messages * 1_000 / it.fewest_buckets;
            self.partitions.iter().map(thousandths).sum::<i64>() / 1_000
        }

        /// The size with the index and with the unused space in the pages, rounded up.
        fn bytes_per_message(&self) -> i64 {
            let rows_per_page = 8_168 / (self.fingerprints_per_bucket() * 4 + 60);
            let bytes = self.filter.as_ref().unwrap().buckets * (8_192 / rows_per_page + 22);
            let messages: i64 = self.partitions.iter().map(|it| it.messages).sum();
            (bytes + messages - 1) / messages
        }
    }

    #[test]
    fn after_the_retention_goes_from_a_week_to_a_year_the_filter_stays_small_and_usable() {
        for rate in RATES {
            let mut model = Model::default();
            model.live(10, 7, rate);
            let (bytes, _) = model.live(30, 365, rate);
            assert!(bytes <= 16, "{rate} a day, first month: {bytes}");

            let (bytes, fingerprints) = model.live(400, 365, rate);
            assert!(bytes <= 20, "{rate} a day, first year: {bytes}");
            assert!(fingerprints <= 900, "{rate} a day: {fingerprints}");

            model.live(10, 7, rate);
            let (bytes, _) = model.live(50, 7, rate);
            assert!(bytes <= 20, "{rate} a day, back to a week: {bytes}");
            let (bytes, _) = model.live(1, 7, rate);
            assert!(bytes <= 7, "{rate} a day, in the end: {bytes}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn no_bucket_overflows_after_the_retention_goes_from_a_week_to_ten_years() {
        let mut model = Model::default();
        model.live(10, 7, 1_570_000);
        let (_, fingerprints) = model.live(3_650, 3_650, 1_570_000);
        assert!(fingerprints <= 1_700, "{fingerprints}");
    }

    /// The daily messages of exponential and of linear growth from 1,000 to `last_rate`.
    fn growth_curves(days: u32, last_rate: f64) -> [Vec<i64>; 2] {
        let progress = (0..=days).map(|elapsed| f64::from(elapsed) / f64::from(days));
        let exponential = |progress: f64| (1e3 * (last_rate / 1e3).powf(progress)) as i64;
        let linear = |progress: f64| (1e3 + last_rate * progress) as i64;
        [
            progress.clone().map(exponential).collect(),
            progress.map(linear).collect(),
        ]
    }

    #[test]
    fn steady_growth_overflows_no_bucket_and_its_copies_expire() {
        for (retention_days, days, last_rate) in [
            (1, 30, 1e8),
            (7, 14, 1e8),
            (30, 30, 1e8),
            (90, 30, 1e7),
            (90, 90, 1e7),
            (90, 180, 1e8),
            (365, 120, 1e8),
        ] {
            let case = format!("{retention_days} days, {last_rate} a day after {days} days");
            for rates in growth_curves(days, last_rate) {
                let mut model = Model::default();
                model.live(retention_days, retention_days, 1_000);
                let afterwards = vec![last_rate as i64; 2 * retention_days as usize + 2];
                for rate in [rates, afterwards].concat() {
                    let (_, fingerprints) = model.live(1, retention_days, rate);
                    // The fullest of a million buckets has about 200 more than the average.
                    assert!(fingerprints <= 1_700, "{case}: {fingerprints}");
                }
                assert!(model.bytes_per_message() <= 7, "{case}");
            }
        }
    }

    #[test]
    fn a_backfill_on_the_first_day_does_not_inflate_the_filter() {
        for (retention_days, rate) in [(7, 20_000), (365, 1_000), (365, 100_000), (365, MILLION)] {
            let mut model = Model::default();
            let (first_night, _) = model.live(1, retention_days, 10 * MILLION);
            let (bytes, fingerprints) = model.live(420, retention_days, rate);
            let case = format!("{retention_days} days, {rate} a day");
            assert!(
                first_night.max(bytes) <= 16,
                "{case}: {first_night}, {bytes}"
            );
            assert!(fingerprints <= 400, "{case}: {fingerprints}");
        }
    }

    #[test]
    fn a_sudden_flood_of_messages_gets_its_buckets_in_the_same_night() {
        for retention_days in [7, 365] {
            let mut model = Model::default();
            model.live(20, retention_days, 20_000);
            let (_, fingerprints) = model.live(30, retention_days, 50 * MILLION);
            assert!(fingerprints <= 900, "{retention_days}: {fingerprints}");
        }
    }
}
