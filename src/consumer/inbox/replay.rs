//! Notices a replay, and decides in which partitions its batches are looked up. These decisions
//! affect only the speed. `table/lookup.rs` decides whether a message may be skipped.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::{Arc, Mutex},
};

use chrono::NaiveDate;
use sqlx::PgConnection;

use super::table::{Days, Lookup, Search, Target};
use crate::consumer::{Claim, Error, Message, lock};

/// A batch with fewer duplicates is not part of a replay.
const MIN_DUPLICATES: usize = 10;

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
        let Some(days) = lock(&self.replay).days_to_search() else {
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
                *lock(&self.replay) = Replay::default();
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
        let duplicates = claims
            .iter()
            .filter(|claim| **claim == Claim::Duplicate)
            .count();
        let is_replay = duplicates >= MIN_DUPLICATES && duplicates * 4 >= claims.len();
        if is_replay {
            let has_missed = has_missed_duplicate(messages, found, claims);
            lock(&self.replay).record(found, has_missed);
        } else {
            *lock(&self.replay) = Replay::default();
        }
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
    /// Whether the insert of the last batch has found a duplicate that the lookup had not.
    has_missed: bool,
    /// The days on which duplicates were found, each with the number of batches since then.
    idle_batches: BTreeMap<NaiveDate, u32>,
}

impl Replay {
    fn days_to_search(&self) -> Option<Days> {
        if self.has_missed {
            return Some(Days::All);
        }
        let days: BTreeSet<NaiveDate> = self.idle_batches.keys().copied().collect();
        (!days.is_empty()).then_some(Days::Only(days))
    }

    fn record(&mut self, found: &[Option<NaiveDate>], has_missed: bool) {
        self.has_missed = has_missed;
        self.idle_batches.retain(|_, batches| {
            *batches += 1;
            *batches < MAX_IDLE_BATCHES
        });
        for day in found.iter().flatten() {
            self.idle_batches.insert(*day, 0);
        }
    }
}

/// Whether a wider search could have found a duplicate. None can find the repetition of a message
/// that is new in the same batch.
fn has_missed_duplicate(
    messages: &[Message],
    found: &[Option<NaiveDate>],
    claims: &[Claim],
) -> bool {
    let mut new_ids = HashSet::new();
    for ((message, day), claim) in messages.iter().zip(found).zip(claims) {
        if *claim == Claim::New {
            new_ids.insert(&message.id);
        } else if day.is_none() && !new_ids.contains(&message.id) {
            return true;
        }
    }
    false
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
        lock(&state.replay).days_to_search()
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
        assert_eq!(days_after(&state, "222222222n"), None);
    }
}
