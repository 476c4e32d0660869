//! What the broker would know: which messages must be delivered, and which were processed.

use std::collections::{BTreeSet, VecDeque};

use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Uuid;

/// Every message is delivered again within this time, which is shorter than the shortest
/// retention of 7 days.
const REDELIVERED_FOR_DAYS: i64 = 6;

#[derive(Default)]
pub(crate) struct Messages {
    pub(crate) today: i64,
    /// Deliveries that were not acknowledged.
    pending: VecDeque<Uuid>,
    /// Messages whose transaction may have been committed. They come again first, while the inbox
    /// remembers them.
    in_doubt: BTreeSet<Uuid>,
    /// Processed messages with their day, from the oldest on.
    processed: VecDeque<(i64, Uuid)>,
    /// All messages that were ever processed.
    done: BTreeSet<Uuid>,
    /// Messages that may be processed twice, because a person removed what the inbox knew about
    /// them.
    pub(crate) forgotten: BTreeSet<Uuid>,
    pub(crate) created: usize,
    pub(crate) acknowledged: usize,
    /// Whether new messages still arrive.
    pub(crate) ended: bool,
    /// Whether only the unacknowledged messages are delivered for now.
    pub(crate) is_quiet: bool,
    /// Whether an undo or an adoption is under way.
    pub(crate) is_adopting: bool,
}

impl Messages {
    /// The next deliveries: new messages, unacknowledged ones, and copies of processed ones.
    pub(crate) fn next(&mut self, count: usize, random: &mut StdRng) -> Vec<Uuid> {
        let oldest = self.today - REDELIVERED_FOR_DAYS;
        while self
            .processed
            .front()
            .is_some_and(|(day_number, _)| *day_number < oldest)
        {
            self.processed.pop_front();
        }
        let mut delivery = || match random.random_range(0..3) {
            _ if self.ended || self.is_quiet => self.pending.pop_front(),
            0 if !self.pending.is_empty() => self.pending.pop_front(),
            1 if !self.processed.is_empty() => {
                let (_, id) = self.processed[random.random_range(0..self.processed.len())];
                Some(id)
            }
            _ => {
                self.created += 1;
                Some(Uuid::from_u128(random.random()))
            }
        };
        (0..count).map_while(|_| delivery()).collect()
    }

    /// A transaction with this many deliveries was committed, and these messages were new.
    pub(crate) fn acknowledge(&mut self, new: &[Uuid], deliveries: usize) {
        self.acknowledged += deliveries;
        self.processed
            .extend(new.iter().map(|id| (self.today, *id)));
        self.done.extend(new);
    }

    /// The messages come again later. Copies of processed ones do not, because that may be after
    /// their retention.
    pub(crate) fn reject(&mut self, ids: Vec<Uuid>, may_be_committed: bool) {
        if may_be_committed {
            self.in_doubt.extend(&ids);
        }
        for id in ids.into_iter().filter(|id| !self.done.contains(id)) {
            if self.in_doubt.contains(&id) {
                self.pending.push_front(id);
            } else {
                self.pending.push_back(id);
            }
        }
    }

    /// A processed message.
    pub(crate) fn any_processed(&self, random: &mut StdRng) -> Option<Uuid> {
        let count = self.processed.len();
        (count > 0).then(|| self.processed[random.random_range(0..count)].1)
    }
}
