//! Distinguishes a queue of consumers from a stall.
//!
//! Consumers that change the same row take turns, and a slow handler lets the others wait for
//! seconds. That is normal while the transaction at the head of the queue changes. So such a wait
//! counts only after [`PATIENCE`] with the same head, however often the waiting consumers retry.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::service::postgres::catalog::stalls::Writer;

const PATIENCE: Duration = Duration::from_secs(30);

/// The sentences that describe the abnormal waits of consumers, by the oid of their inbox.
pub(super) type Waits = BTreeMap<u32, Vec<String>>;

/// The open transactions of consumers that others have waited for. Kept from check to check.
#[derive(Default)]
pub(super) struct Queues {
    heads: BTreeMap<Head, Waiting>,
    last_poll: Option<Instant>,
}

/// A consumer's transaction that does not wait itself, and holds up the consumers of an inbox.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    inbox: u32,
    transaction: String,
    pid: i32,
}

struct Waiting {
    /// When a consumer was last seen to wait.
    seen_at: Instant,
    /// The time from the first wait until then.
    duration: Duration,
}

impl Queues {
    /// Records one poll of all writers, and returns the waits that are not a normal queue.
    pub(super) fn record_poll(&mut self, writers: &[Writer], now: Instant) -> Waits {
        self.heads
            .retain(|head, _| writers.iter().any(|writer| writer.id == head.transaction));

        let mut waits = Waits::new();
        for writer in writers {
            let Some(wait) = &writer.wait else { continue };
            if waits_for_consumers(writer, writers) {
                for head in heads_of_queue(writer, writers) {
                    self.note_wait(writer, head, now);
                }
            } else {
                waits.entry(writer.inbox).or_default().push(wait.clone());
            }
        }
        // Set this after the loop, in which `reported_wait` needs the time of the previous poll.
        self.last_poll = Some(now);

        for head in self.overdue_heads(now) {
            waits.entry(head.inbox).or_default().push(head.describe());
        }
        waits
    }

    /// The transactions that have held up consumers for [`PATIENCE`], and still do.
    fn overdue_heads(&self, now: Instant) -> impl Iterator<Item = &Head> {
        self.heads.iter().filter_map(move |(head, waiting)| {
            // A consumer may pause between its retries, so it need not wait at this moment.
            let is_recent = now - waiting.seen_at < PATIENCE;
            (is_recent && waiting.duration >= PATIENCE).then_some(head)
        })
    }

    /// Extends the time for which `head` has held up consumers. The time since the last wait counts
    /// too, so that a retry does not start it again.
    fn note_wait(&mut self, waiter: &Writer, head: &Writer, now: Instant) {
        let reported = self.reported_wait(waiter, head, now);
        let key = Head {
            inbox: waiter.inbox,
            transaction: head.id.clone(),
            pid: head.pid,
        };

        let waiting = self.heads.entry(key).or_insert(Waiting {
            seen_at: now,
            duration: Duration::ZERO,
        });
        let measured = waiting.duration + (now - waiting.seen_at);
        waiting.duration = measured.max(reported);
        waiting.seen_at = now;
    }

    /// Returns how long `waiter` has waited for `head`, as the server reports it. The result is at
    /// most the time since the last poll, so that a jump of the clock raises no alarm.
    fn reported_wait(&self, waiter: &Writer, head: &Writer, now: Instant) -> Duration {
        // The head of a longer queue may have changed while this writer has waited further back.
        if !waiter.blockers.contains(&head.pid) {
            return Duration::ZERO;
        }

        let reported = Duration::from_millis(waiter.waited_ms);
        match self.last_poll {
            Some(last_poll) => reported.min(now - last_poll),
            None => reported,
        }
    }
}

impl Head {
    fn describe(&self) -> String {
        let owner = match self.pid {
            Writer::PREPARED => "a prepared transaction".to_owned(),
            pid => format!("the open transaction of session {pid}"),
        };
        let seconds = PATIENCE.as_secs();
        format!("Consumers have been waiting for {owner} for more than {seconds} seconds.")
    }
}

/// Whether a waiting writer waits for a lock, and only other consumers are in its way.
fn waits_for_consumers(waiter: &Writer, writers: &[Writer]) -> bool {
    let is_consumer = |pid: &i32| writers.iter().any(|writer| writer.pid == *pid);
    // A committing writer waits for a standby. It has no blockers, so `all` would be true for it.
    !waiter.is_committing && waiter.blockers.iter().all(is_consumer)
}

/// Follows a writer's blockers, and their blockers in turn, to those that wait for no lock.
fn heads_of_queue<'a>(waiter: &Writer, writers: &'a [Writer]) -> Vec<&'a Writer> {
    let mut heads = Vec::new();
    let mut visited = BTreeSet::new();
    let mut pending = waiter.blockers.clone();
    while let Some(pid) = pending.pop() {
        // The blockers form a cycle in a deadlock.
        if !visited.insert(pid) {
            continue;
        }
        for blocker in writers.iter().filter(|writer| writer.pid == pid) {
            if blocker.blockers.is_empty() {
                heads.push(blocker);
            }
            pending.extend(&blocker.blockers);
        }
    }
    heads
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The transaction `id` in the session `pid`, which waits for these sessions.
    fn writer(pid: i32, id: &str, blockers: &[i32]) -> Writer {
        Writer {
            pid,
            id: id.to_owned(),
            blockers: blockers.to_vec(),
            wait: (!blockers.is_empty()).then(|| format!("Session {pid} waits.")),
            ..Writer::default()
        }
    }

    /// Session 2 waits for the transaction `head` of session 1.
    fn queue(head: &str, waiter: &str) -> Vec<Writer> {
        vec![writer(1, head, &[]), writer(2, waiter, &[1])]
    }

    /// Polls every ten seconds, and returns the times at which a wait was abnormal.
    fn alarms(polls: &[Vec<Writer>]) -> Vec<u64> {
        let start = Instant::now();
        let mut queues = Queues::default();
        let mut alarms = Vec::new();
        for (second, writers) in (0..).step_by(10).zip(polls) {
            let now = start + Duration::from_secs(second);
            if !queues.record_poll(writers, now).is_empty() {
                alarms.push(second);
            }
        }
        alarms
    }

    #[test]
    fn retries_do_not_restart_the_wait_for_one_transaction() {
        let polls = ["w", "x", "y", "z"].map(|retry| queue("a", retry));
        assert_eq!(alarms(&polls), [30]);
    }

    #[test]
    fn a_long_queue_is_normal_while_its_head_changes() {
        let polls = ["a", "b", "c", "d", "e"].map(|head| {
            let mut writers = queue(head, "second");
            writers.push(Writer {
                waited_ms: 60_000,
                ..writer(3, "third", &[2])
            });
            writers
        });
        assert!(alarms(&polls).is_empty());
    }

    #[test]
    fn an_alarm_outlasts_a_pause_between_retries_and_ends_with_the_transaction_or_the_retries() {
        let stalled = vec![queue("a", "x"); 4];
        let only = |id| vec![vec![writer(1, id, &[])]; 4];
        assert_eq!(alarms(&[stalled.clone(), only("a")].concat()), [30, 40, 50]);
        assert_eq!(alarms(&[stalled, only("b")].concat()), [30]);
    }

    #[test]
    fn the_servers_clock_is_trusted_only_for_the_time_that_no_poll_has_covered() {
        let mut old_wait = queue("a", "x");
        old_wait[1].waited_ms = 86_400_000;
        assert_eq!(alarms(&[old_wait.clone()]), [0]);
        assert!(alarms(&[Vec::new(), old_wait]).is_empty());
    }

    #[test]
    fn a_wait_for_anybody_but_a_consumer_is_abnormal_at_once() {
        let behind_a_migration = vec![writer(1, "a", &[]), writer(2, "x", &[1, 99])];
        assert_eq!(alarms(&[behind_a_migration]), [0]);
    }

    #[test]
    fn a_deadlock_has_no_head() {
        let deadlock = vec![writer(1, "a", &[2]), writer(2, "b", &[1])];
        assert!(alarms(&vec![deadlock; 5]).is_empty());
    }
}
