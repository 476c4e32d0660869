//! Notices a replay, and decides in which partitions its batches are looked up. These decisions
//! affect only the speed. `table/lookup.rs` decides whether a message may be skipped.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use chrono::NaiveDate;
use sqlx::PgConnection;

use super::table::{Days, Lookup, Search, Target};
use crate::consumer::{Claim, Error, ErrorKind, Message, lock};

/// A batch with fewer duplicates does not begin a replay.
const MIN_DUPLICATES: usize = 10;

/// A replay ends after this many batches of live traffic in a row. That is two for each worker at
/// the default concurrency.
const MAX_LIVE_BATCHES: u32 = 20;

/// How long the lookup stays off after an error. It can wait for locks that the insert does not
/// need, so trying it again at once would stall the consumer.
const SUSPENSION: Duration = Duration::from_secs(60);

/// A day is no longer searched after this many batches without a message from it. Otherwise a long
/// replay would end by searching every partition.
const MAX_IDLE_BATCHES: u32 = 50;

/// The state of `Inbox::with_replay_lookup`, which all transactions of an inbox share.
#[derive(Debug, Default)]
pub(super) struct ReplayLookup {
    replay: Mutex<Replay>,
    logged_reasons: Mutex<BTreeSet<&'static str>>,
}

impl ReplayLookup {
    /// Returns for each message the day on which it is known to be stored. Outside a replay, it
    /// sends no statement and knows of none.
    pub(super) async fn find(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Option<NaiveDate>>, Error> {
        let Some(days) = lock(&self.replay).days_to_search(Instant::now()) else {
            return Ok(vec![None; messages.len()]);
        };

        let inbox = &target.name;
        match self.search(target, connection, messages, &days).await {
            Ok(Search::Found(found)) => return Ok(found),
            Ok(Search::Outdated) => lock(&self.replay).lookup = None,
            Ok(Search::Refused(reason)) => {
                if lock(&self.logged_reasons).insert(reason) {
                    tracing::warn!(%inbox, "the replay lookup is not used, because {reason}");
                }
            }
            Err(error) => {
                lock(&self.replay).record_error(error.kind, Instant::now());
                if lock(&self.logged_reasons).insert(error.kind.label()) {
                    tracing::warn!(%inbox, %error, "the replay lookup failed");
                }
                return Err(error);
            }
        }
        Ok(vec![None; messages.len()])
    }

    /// Learns from what the lookup has found for a batch, and from the batch's final claims.
    pub(super) fn record(
        &self,
        messages: &[Message],
        found: &[Option<NaiveDate>],
        claims: &[Claim],
    ) {
        let missed = count_missed_duplicates(messages, found, claims);
        lock(&self.replay).record(found, missed);
    }

    async fn search(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        messages: &[Message],
        days: &Days,
    ) -> Result<Search, Error> {
        let cached = lock(&self.replay).lookup.clone();
        let lookup = match cached {
            Some(lookup) => lookup,
            None => {
                let lookup = Arc::new(Lookup::read(target, connection).await?);
                lock(&self.replay).lookup = Some(Arc::clone(&lookup));
                lookup
            }
        };
        lookup.search(target, connection, messages, days).await
    }
}

/// What is known about the current replay. The default is that there is none.
#[derive(Debug, Default)]
struct Replay {
    /// The table, once it has been read.
    lookup: Option<Arc<Lookup>>,
    /// How many more batches of live traffic end the replay. It is zero outside a replay.
    batches_left: u32,
    /// Whether the insert of the last replayed batch has found a duplicate that the lookup had not.
    has_missed: bool,
    /// The days on which duplicates were found, each with the number of batches since then.
    idle_batches: BTreeMap<NaiveDate, u32>,
    /// The end of the suspension after the last error. It outlasts the replay.
    suspended_until: Option<Instant>,
}

impl Replay {
    fn days_to_search(&self, now: Instant) -> Option<Days> {
        let is_suspended = self.suspended_until.is_some_and(|end| now < end);
        if self.batches_left == 0 || is_suspended {
            None
        } else if self.has_missed {
            Some(Days::All)
        } else {
            Some(Days::Only(self.idle_batches.keys().copied().collect()))
        }
    }

    /// Records a batch, in which only the insert has found `missed` of the duplicates.
    ///
    /// 1. A batch is replayed if at least a quarter of it, and more than one message, was already
    ///    stored. Any other is live traffic, whose occasional duplicates must not keep the lookup
    ///    on for ever.
    /// 2. A replayed batch begins a replay if it has [`MIN_DUPLICATES`], and prolongs one whatever
    ///    its size.
    /// 3. The replay ends after [`MAX_LIVE_BATCHES`] of live traffic in a row.
    fn record(&mut self, found: &[Option<NaiveDate>], missed: usize) {
        let duplicates = found.iter().flatten().count() + missed;
        let is_replayed = duplicates > 1 && duplicates * 4 >= found.len();
        if is_replayed && (self.batches_left > 0 || duplicates >= MIN_DUPLICATES) {
            self.batches_left = MAX_LIVE_BATCHES;
            self.has_missed = missed > 0;
            self.record_days(found);
        } else if self.batches_left > 1 {
            self.batches_left -= 1;
        } else {
            self.end();
        }
    }

    fn record_days(&mut self, found: &[Option<NaiveDate>]) {
        self.idle_batches.retain(|_, batches| {
            *batches += 1;
            *batches < MAX_IDLE_BATCHES
        });
        for day in found.iter().flatten() {
            self.idle_batches.insert(*day, 0);
        }
    }

    fn record_error(&mut self, kind: ErrorKind, now: Instant) {
        if kind == ErrorKind::Rejected {
            // One malformed key must not end the replay. The table is read again, in case the type
            // of a column has changed.
            self.lookup = None;
        } else {
            self.end();
            self.suspended_until = Some(now + SUSPENSION);
        }
    }

    fn end(&mut self) {
        *self = Self {
            suspended_until: self.suspended_until,
            ..Self::default()
        };
    }
}

/// Counts the duplicates that a wider search could have found. None can find the repetition of a
/// message that is new in the same batch.
fn count_missed_duplicates(
    messages: &[Message],
    found: &[Option<NaiveDate>],
    claims: &[Claim],
) -> usize {
    // This spares live traffic the cost of hashing its ids.
    if !claims.contains(&Claim::Duplicate) {
        return 0;
    }

    let mut new_ids = HashSet::new();
    let mut missed = 0;
    for ((message, day), claim) in messages.iter().zip(found).zip(claims) {
        if *claim == Claim::New {
            new_ids.insert(&message.id);
        } else if day.is_none() && !new_ids.contains(&message.id) {
            missed += 1;
        }
    }
    missed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::MessageId;

    fn day(number: u32) -> NaiveDate {
        NaiveDate::from_ymd_opt(2027, 3, number).unwrap()
    }

    /// Records a batch with a character for each message: `n` is new, `r` repeats the first one,
    /// `d` is a duplicate that the insert has found, and a digit is the day on which it was found.
    fn days_after(state: &ReplayLookup, batch: &str) -> Option<Days> {
        let (mut messages, mut found, mut claims) = (Vec::new(), Vec::new(), Vec::new());
        for (index, kind) in batch.chars().enumerate() {
            let id = MessageId::new(if kind == 'r' { 0 } else { index }).unwrap();
            messages.push(Message::new(id, "orders"));
            found.push(kind.to_digit(10).map(day));
            claims.push(if kind == 'n' {
                Claim::New
            } else {
                Claim::Duplicate
            });
        }
        state.record(&messages, &found, &claims);
        lock(&state.replay).days_to_search(Instant::now())
    }

    #[test]
    fn a_replay_needs_ten_stored_duplicates_that_are_a_quarter_of_the_batch() {
        for (new, others, expected) in [
            (0, "d".repeat(9), None),
            (0, "d".repeat(10), Some(Days::All)),
            (30, "d".repeat(10), Some(Days::All)),
            (31, "d".repeat(10), None),
            (1, "r".repeat(10), None),
        ] {
            let batch = "n".repeat(new) + &others;
            assert_eq!(
                days_after(&ReplayLookup::default(), &batch),
                expected,
                "{batch}"
            );
        }
    }

    #[test]
    fn days_accumulate_until_they_are_idle_and_a_miss_widens_the_search() {
        let state = ReplayLookup::default();
        let only = |days: &[u32]| Some(Days::Only(days.iter().copied().map(day).collect()));
        assert_eq!(days_after(&state, "1111111111"), only(&[1]));
        assert_eq!(days_after(&state, "111111111d"), Some(Days::All));
        for _ in 1..MAX_IDLE_BATCHES {
            assert_eq!(days_after(&state, "2222222222"), only(&[1, 2]));
        }
        assert_eq!(days_after(&state, "2222222222"), only(&[2]));
    }

    #[test]
    fn small_batches_of_duplicates_prolong_a_replay() {
        let state = ReplayLookup::default();
        days_after(&state, "dddddddddd");
        for _ in 0..2 * MAX_LIVE_BATCHES {
            assert_eq!(days_after(&state, "11"), Some(Days::Only([day(1)].into())));
        }
    }

    #[test]
    fn only_a_long_run_of_live_traffic_ends_a_replay_even_if_it_has_a_few_duplicates() {
        for live in ["nnnnnnnnnn", "nnnnnnnn1d", "nrrrrrrrrr", "nn1"] {
            let state = ReplayLookup::default();
            for replayed in ["dddddddddd", "1111111111"] {
                let days = days_after(&state, replayed);
                assert!(days.is_some());
                for _ in 1..MAX_LIVE_BATCHES {
                    assert_eq!(days_after(&state, live), days, "{live}");
                }
            }
            assert_eq!(days_after(&state, live), None, "{live}");
        }
    }

    #[test]
    fn an_error_suspends_the_lookup_for_a_minute() {
        for (seconds, expected) in [(59, None), (60, Some(Days::All))] {
            let (mut replay, start) = (Replay::default(), Instant::now());
            replay.record_error(ErrorKind::Locked, start);
            for duplicates in [0, 10] {
                replay.record(&[None; 10], duplicates);
            }
            let now = start + Duration::from_secs(seconds);
            assert_eq!(replay.days_to_search(now), expected);
        }
    }

    #[test]
    fn a_malformed_key_does_not_end_the_replay() {
        let (mut replay, now) = (Replay::default(), Instant::now());
        replay.record(&[None; 10], 10);
        replay.record_error(ErrorKind::Rejected, now);
        assert_eq!(replay.days_to_search(now), Some(Days::All));
    }
}
