//! Tracks the unacknowledged records of a Kafka partition. No commit passes the first of them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use super::cursor::Position;
use crate::consumer::lock;

/// The records that one partition has delivered since it was assigned. Dropping this revokes them.
#[derive(Default)]
pub(super) struct Unacknowledged(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    /// Where to start so as to receive each record again. The key is the number of its ticket,
    /// because offsets repeat after a cut.
    starts: BTreeMap<u64, Position>,
    tickets: u64,
    is_revoked: bool,
}

/// Stands for one record, until it is acknowledged.
pub(super) struct Ticket {
    records: Arc<Mutex<Records>>,
    number: u64,
}

impl Unacknowledged {
    pub(super) fn add(&self, start: Position) -> Ticket {
        let mut records = lock(&self.0);
        let number = records.tickets;
        records.tickets += 1;
        records.starts.insert(number, start);
        Ticket {
            records: Arc::clone(&self.0),
            number,
        }
    }

    /// Where to start so as to receive all of them again.
    pub(super) fn first(&self) -> Option<Position> {
        lock(&self.0).starts.values().next().copied()
    }

    pub(super) fn has_received_any(&self) -> bool {
        lock(&self.0).tickets > 0
    }
}

impl Drop for Unacknowledged {
    fn drop(&mut self) {
        lock(&self.0).is_revoked = true;
    }
}

impl Ticket {
    pub(super) fn acknowledge(self) {
        lock(&self.records).starts.remove(&self.number);
    }

    pub(super) fn is_revoked(&self) -> bool {
        lock(&self.records).is_revoked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_that_was_received_first_holds_the_commit_back_even_after_a_cut() {
        let unacknowledged = Unacknowledged::default();
        let [a, b, c, d] = [4, 5, 4, 5].map(|offset| unacknowledged.add(Position::at(offset)));
        for (ticket, expected) in [(d, Some(4)), (a, Some(5)), (b, Some(4)), (c, None)] {
            ticket.acknowledge();
            assert_eq!(unacknowledged.first(), expected.map(Position::at));
        }
    }
}
