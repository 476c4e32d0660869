//! Decides whether an inbox is blocked. [`Blockages`] has the rule.
//!
//! A *look* is one reading of the database's locks and waits, which `blockages.rs` takes. The
//! service takes one in each health check. A check that cannot wait for later ones, such as
//! `inboxd status`, takes a quick series of looks instead, which is called a *glance*.

use std::{
    collections::BTreeMap,
    ops::Range,
    time::{Duration, Instant},
};

use super::{Problem, ProblemKind};
use crate::service::postgres::catalog::{
    blockers::{Blocker, END_PREPARED},
    stalls::Writer,
};

/// A blockage is reported once it has lasted this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// How long a blockage must last to be reported by a glance. It also limits a test commit.
pub(super) const GLANCE: Duration = Duration::from_secs(2);

/// A glance continues through a break of this length, so that a consumer that has timed out can try
/// again.
const MAX_GAP: Duration = Duration::from_millis(250);

/// The number of waiting sessions, and of blocking ones, that a problem names.
const MAX_NAMED: usize = 3;

const NOBODY_COMMITS: &str = "consumers are waiting, and none of them commits";

/// How long each inbox has been blocked. A blockage is reported after [`PATIENCE`], and is one of:
///
/// 1. A transaction holds or awaits a table lock that blocks inserts, even if no consumer waits.
/// 2. Consumers wait for a lock or a standby, and no new message is committed. They may give up
///    each wait and pause, as long as their last wait is at least the limit after their first.
/// 3. inboxd's test commits hang.
///
/// The count ends when the blocking transaction has ended. It continues if another transaction
/// takes its place before a consumer has got through.
#[derive(Default)]
pub(crate) struct Blockages {
    /// The inboxes with a running count, by their oid.
    watches: BTreeMap<u32, Watch>,
    /// The period since the first of an unbroken series of test commits that have hung.
    hanging_commits: Option<Range<Instant>>,
    /// The limit is only [`GLANCE`] for the counts that had begun by this time.
    glance_ended_at: Option<Instant>,
}

/// What one look has found in one inbox.
#[derive(Default)]
pub(super) struct Look {
    /// The transactions that hold or await a table lock which blocks inserts.
    pub(super) lockers: Vec<Blocker>,
    pub(super) writers: Vec<Writer>,
    /// `None` if the server does not count the inbox's rows.
    pub(super) counters: Option<Counters>,
}

/// The server's statistics of an inbox. They show the transactions that end between two looks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counters {
    pub(super) committed_rows: i64,
    /// The use of the inbox's indexes. This is the only trace that a duplicate leaves.
    pub(super) index_reads: i64,
    /// The inserted minus the deleted rows, including those that were rolled back.
    pub(super) written_rows: i64,
}

impl Counters {
    /// Whether a transaction has committed a message or a duplicate. If rows were written and none
    /// was committed, the index reads may be those of a batch that has timed out.
    fn show_progress_since(self, before: Self) -> bool {
        self.committed_rows != before.committed_rows
            || (self.index_reads != before.index_reads && self.written_rows == before.written_rows)
    }
}

/// The running counts of one inbox.
#[derive(Default)]
struct Watch {
    last_look: Look,
    lock: Option<Count>,
    wait: Option<Count>,
    /// Writers that may be hanging in their commit, or may only be slow.
    doubt: Option<Count>,
}

/// Measures how long one blockage has lasted.
struct Count {
    /// From the start of the blockage until it was last seen.
    period: Range<Instant>,
    /// The blocking transactions that are still open, and when each was first seen.
    blockers: BTreeMap<String, Instant>,
    /// Whether the transactions with which it began had all been replaced when it was last seen.
    has_changed_hands: bool,
    detail: String,
    blames_prepared: bool,
}

/// A blockage as one look has found it.
#[derive(Default)]
struct Sighting {
    blockers: Vec<String>,
    /// Sentences that describe it.
    causes: Vec<String>,
    /// Whether the oldest blocker is a prepared transaction, which has no session.
    blames_prepared: bool,
}

impl Blockages {
    /// Records a look at each inbox. `open` has all open transactions of the database.
    pub(super) fn record(&mut self, looks: BTreeMap<u32, Look>, open: &[Blocker], now: Instant) {
        let mut previous = std::mem::take(&mut self.watches);
        for (inbox, look) in looks {
            let watch = previous.remove(&inbox).unwrap_or_default();
            let watch = watch.advance(look, open, now);
            if watch.counts().next().is_some() {
                self.watches.insert(inbox, watch);
            }
        }
    }

    /// Records the time for which a test commit has hung. `None` if it has not, or none was needed.
    pub(super) fn record_test_commit(&mut self, hang: Option<Range<Instant>>) {
        self.hanging_commits = match (self.hanging_commits.take(), hang) {
            (Some(earlier), Some(hang)) => Some(earlier.start..hang.end),
            (_, hang) => hang,
        };
    }

    pub(super) fn is_watching(&self, inbox: u32) -> bool {
        self.watches.contains_key(&inbox)
    }

    /// Whether the last look has found a table lock that blocks inserts, however young it is.
    pub(super) fn is_locked(&self, inbox: u32) -> bool {
        let watch = self.watches.get(&inbox);
        watch.is_some_and(|watch| watch.lock.is_some())
    }

    /// Whether commits may be hanging. A writer in doubt may only be slow. One that waits for a
    /// standby may cancel that wait, which then looks like an ordinary commit.
    pub(super) fn needs_test_commit(&self) -> bool {
        let is_suspect = |watch: &Watch| {
            watch.doubt.as_ref().is_some_and(|it| it.lasted() >= GLANCE)
                || watch.last_look.writers.iter().any(|it| it.is_committing)
        };
        self.hanging_commits.is_some() || self.watches.values().any(is_suspect)
    }

    /// Whether something that the look at `start` has found may yet last for a [`GLANCE`].
    pub(super) fn is_undecided(&self, start: Instant, now: Instant) -> bool {
        self.watches.values().flat_map(Watch::counts).any(|count| {
            count.period.start <= start
                && count.lasted() < GLANCE
                && now - count.period.end < MAX_GAP
        })
    }

    /// Lowers the limit to a [`GLANCE`] for all that has been found so far.
    pub(super) fn end_glance(&mut self, now: Instant) {
        self.glance_ended_at = Some(now);
    }

    /// Returns the problem of a blocked inbox. A lock comes first, because it explains the waits.
    pub(super) fn problem(&self, inbox: u32) -> Option<Problem> {
        let is_reported = |count: &&Count| count.continues() && self.is_too_long(&count.period);
        if let Some(watch) = self.watches.get(&inbox) {
            if let Some(lock) = watch.lock.as_ref().filter(is_reported) {
                return Some(lock.explain(lock_problem()));
            }
            if let Some(wait) = watch.wait.as_ref().filter(is_reported) {
                return Some(wait.explain(waiting_consumers_problem()));
            }
        }
        let hang = self.hanging_commits.as_ref()?;
        self.is_too_long(hang).then(hanging_commit_problem)
    }

    fn is_too_long(&self, period: &Range<Instant>) -> bool {
        let limit = match self.glance_ended_at {
            Some(end) if period.start <= end => GLANCE,
            Some(_) | None => PATIENCE,
        };
        period.end - period.start >= limit
    }
}

impl Watch {
    fn advance(self, look: Look, open: &[Blocker], now: Instant) -> Self {
        let has_committed = look.shows_commit_since(&self.last_look);
        let has_got_through = look.shows_progress_since(&self.last_look);

        // Every look sees a table lock, so its count ends with the first look that finds none.
        let lock = look.locks().map(|locks| {
            let count = self
                .lock
                .and_then(|count| count.carry_over(&look.lockers, has_got_through, now));
            Count::extend(count, locks, now)
        });

        // A locked row shows only while a consumer waits for it, so this count outlasts pauses.
        let wait = self
            .wait
            .filter(|_| !has_committed)
            .and_then(|count| count.carry_over(open, has_got_through, now));
        let wait = match look.waits(open) {
            Some(waits) => Some(Count::extend(wait, waits, now)),
            None => wait,
        };

        // A hanging commit is one transaction that stays, so no other continues its count.
        let doubt = look.doubts().map(|doubts| {
            let count = self
                .doubt
                .filter(|_| !has_committed)
                .and_then(|count| count.carry_over(open, true, now));
            Count::extend(count, doubts, now)
        });

        Self {
            last_look: look,
            lock,
            wait,
            doubt,
        }
    }

    fn counts(&self) -> impl Iterator<Item = &Count> {
        [&self.lock, &self.wait, &self.doubt].into_iter().flatten()
    }
}

impl Look {
    fn locks(&self) -> Option<Sighting> {
        let oldest = self.lockers.first()?;
        Some(Sighting {
            blockers: self.lockers.iter().map(|it| it.id.clone()).collect(),
            causes: vec![format!("{oldest}.")],
            blames_prepared: oldest.is_prepared(),
        })
    }

    fn waits(&self, open: &[Blocker]) -> Option<Sighting> {
        let waiters: Vec<&Writer> = self.waiters().collect();
        if waiters.is_empty() {
            return None;
        }
        let mut sighting = Sighting::default();
        let waits = waiters.iter().filter_map(|waiter| waiter.wait.clone());
        sighting.causes.extend(waits.take(MAX_NAMED));

        // A consumer that waits itself is only a part of the queue.
        let heads = open.iter().filter(|other| {
            let pid = other.pid.unwrap_or(Writer::PREPARED);
            waiters.iter().any(|it| it.blockers.contains(&pid))
                && waiters.iter().all(|it| it.id != other.id)
        });
        sighting.blames_prepared = heads.clone().next().is_some_and(Blocker::is_prepared);
        for head in heads {
            if sighting.blockers.len() < MAX_NAMED {
                sighting.causes.push(format!("{head}."));
            }
            sighting.blockers.push(head.id.clone());
        }
        // No other transaction blocks a hanging commit, so it counts as its own blocker.
        let commits = waiters.iter().filter(|waiter| waiter.is_committing);
        sighting.blockers.extend(commits.map(|it| it.id.clone()));
        Some(sighting)
    }

    fn doubts(&self) -> Option<Sighting> {
        let blockers: Vec<String> = self
            .writers
            .iter()
            .filter(|writer| writer.is_in_doubt && writer.wait.is_none())
            .map(|writer| writer.id.clone())
            .collect();
        (!blockers.is_empty()).then(|| Sighting {
            blockers,
            ..Sighting::default()
        })
    }

    fn waiters(&self) -> impl Iterator<Item = &Writer> {
        self.writers.iter().filter(|writer| writer.wait.is_some())
    }

    /// The transaction of an earlier look's writer, unless it has ended.
    fn find(&self, earlier: &Writer) -> Option<&Writer> {
        self.writers.iter().find(|writer| writer.id == earlier.id)
    }

    /// Whether a new message has been committed. Without counters, that is assumed of a writer that
    /// has ended, unless it was waiting and so has probably timed out.
    fn shows_commit_since(&self, last: &Self) -> bool {
        match (last.counters, self.counters) {
            (Some(before), Some(now)) => before.committed_rows != now.committed_rows,
            (None, _) | (_, None) => last
                .writers
                .iter()
                .any(|writer| writer.wait.is_none() && self.find(writer).is_none()),
        }
    }

    /// Whether a consumer has got through, even if only with a duplicate. Without counters, that is
    /// assumed unless a consumer is still in the same wait, so that a busy inbox raises no alarm.
    fn shows_progress_since(&self, last: &Self) -> bool {
        let former_waiters = || last.waiters().filter_map(|waiter| self.find(waiter));
        if former_waiters().any(|writer| writer.wait.is_none()) {
            return true;
        }
        match (last.counters, self.counters) {
            (Some(before), Some(now)) => now.show_progress_since(before),
            (None, _) | (_, None) => former_waiters().next().is_none(),
        }
    }
}

impl Count {
    /// Forgets the blockers that are not among `remaining`. The time for which they have blocked
    /// still counts, unless a consumer has got through or no successor has appeared in time.
    fn carry_over(
        mut self,
        remaining: &[Blocker],
        has_got_through: bool,
        now: Instant,
    ) -> Option<Self> {
        self.blockers
            .retain(|id, _| remaining.iter().any(|other| other.id == *id));
        if has_got_through || now - self.period.end > PATIENCE {
            self.period.start = *self.blockers.values().min()?;
            self.has_changed_hands = false;
        }
        Some(self)
    }

    /// Adds a sighting to a count, or begins one with it.
    fn extend(count: Option<Self>, sighting: Sighting, now: Instant) -> Self {
        let (start, mut blockers) = match count {
            Some(count) => (count.period.start, count.blockers),
            None => (now, BTreeMap::new()),
        };
        for id in sighting.blockers {
            blockers.entry(id).or_insert(now);
        }
        Self {
            period: start..now,
            has_changed_hands: blockers.values().all(|since| *since > start),
            blockers,
            detail: sighting.causes.join("\n"),
            blames_prepared: sighting.blames_prepared,
        }
    }

    /// Adds the causes to a problem. A prepared transaction also needs another remedy.
    fn explain(&self, problem: Problem) -> Problem {
        let problem = problem.detail(&self.detail);
        if self.blames_prepared {
            return problem.remedy(END_PREPARED);
        }
        problem
    }

    fn lasted(&self) -> Duration {
        self.period.end - self.period.start
    }

    /// Whether the blockage is still in effect. While the consumers pause, no look can see whether
    /// another transaction has replaced the blocker. If that has happened before, it is assumed to
    /// have happened again, so that the alarm stays steady.
    fn continues(&self) -> bool {
        !self.blockers.is_empty() || self.has_changed_hands
    }
}

fn lock_problem() -> Problem {
    Problem::failing(ProblemKind::Lock, "inserts are waiting for a lock")
        .remedy("Inserts will continue when the blocking transaction ends.")
}

fn waiting_consumers_problem() -> Problem {
    Problem::failing(ProblemKind::Stall, NOBODY_COMMITS).remedy(
        "Look up these sessions in pg_stat_activity. If the blocking one is idle in its \
         transaction, restart its application, which may be a frozen consumer. If the wait event \
         is SyncRep, end no session, but make the synchronous standby available again.",
    )
}

fn hanging_commit_problem() -> Problem {
    Problem::failing(ProblemKind::Stall, NOBODY_COMMITS)
        .detail(format!(
            "A small test write by inboxd did not commit within {} seconds.",
            GLANCE.as_secs()
        ))
        .remedy(
            "Check the database server's disk, and check that the standbys in \
             synchronous_standby_names are connected. Consumers continue as soon as commits \
             succeed again.",
        )
}

#[cfg(test)]
mod tests {
    use self::Fact::*;
    use super::*;

    const INBOX: u32 = 1;
    const NEVER: [(i32, i32); 0] = [];

    /// What a look finds. Transactions have numbers, which are also the pids of their sessions.
    #[derive(Clone, Copy)]
    enum Fact {
        Open(i32),
        LocksInbox(i32),
        /// The first transaction is a consumer's, and waits for the second.
        Waits(i32, i32),
        Works(i32),
        Commits(i32),
        CommitHangs,
        /// These three have happened since the last look.
        NewMessage,
        Duplicate,
        Rollback,
        NoCounters,
    }

    fn transaction(pid: i32) -> Blocker {
        let mut blocker = Blocker::default();
        (blocker.id, blocker.pid) = (pid.to_string(), Some(pid));
        blocker
    }

    fn writer(pid: i32, blocker: Option<i32>) -> Writer {
        Writer {
            id: pid.to_string(),
            blockers: Vec::from_iter(blocker),
            wait: blocker.map(|_| String::new()),
            ..Writer::default()
        }
    }

    fn record(blockages: &mut Blockages, counters: &mut Counters, facts: &[Fact], now: Instant) {
        let (mut look, mut open) = (Look::default(), Vec::new());
        let (mut hang, mut has_counters) = (None, true);
        for fact in facts {
            match *fact {
                Open(pid) => open.push(transaction(pid)),
                LocksInbox(pid) => look.lockers.push(transaction(pid)),
                Waits(pid, blocker) => {
                    look.writers.push(writer(pid, Some(blocker)));
                    open.extend([transaction(pid), transaction(blocker)]);
                }
                Works(pid) => look.writers.push(writer(pid, None)),
                CommitHangs => hang = Some(now..now + GLANCE),
                NewMessage => counters.committed_rows += 1,
                Duplicate => counters.index_reads += 1,
                Rollback => counters.written_rows += 1,
                Commits(pid) => look.writers.push(Writer {
                    is_committing: true,
                    ..writer(pid, Some(0))
                }),
                NoCounters => has_counters = false,
            }
        }
        look.counters = has_counters.then_some(*counters);
        blockages.record([(INBOX, look)].into(), &open, now);
        blockages.record_test_commit(hang);
    }

    /// Looks every five seconds for two minutes, and returns the first and the last second of each
    /// alarm. `timeline` gives the facts at a second.
    fn alarms(timeline: impl Fn(i32) -> Vec<Fact>) -> Vec<(i32, i32)> {
        let start = Instant::now();
        let (mut blockages, mut counters) = Default::default();
        let mut alarms = Vec::new();
        for second in (0..=120_i32).step_by(5) {
            let now = start + Duration::from_secs(second.unsigned_abs().into());
            record(&mut blockages, &mut counters, &timeline(second), now);
            if blockages.problem(INBOX).is_some() {
                match alarms.last_mut() {
                    Some((_, last)) if *last == second - 5 => *last = second,
                    Some(_) | None => alarms.push((second, second)),
                }
            }
        }
        alarms
    }

    /// The blocker at this second, if a new one comes every ten seconds.
    fn successor(second: i32) -> i32 {
        1_000 + second / 10
    }

    /// A consumer that gives up each wait, and tries again once in each `period` of seconds.
    fn retry(second: i32, period: i32, blocker: i32) -> Vec<Fact> {
        match second % period {
            0 => vec![Waits(second, blocker)],
            _ => vec![Open(blocker)],
        }
    }

    #[test]
    fn every_cause_is_reported_from_30_seconds_until_it_ends() {
        for cause in [LocksInbox(1), Waits(2, 1), CommitHangs] {
            let until = |end| alarms(|second| Vec::from_iter((second <= end).then_some(cause)));
            assert_eq!(until(25), NEVER);
            assert_eq!(until(60), [(30, 60)]);
        }
    }

    #[test]
    fn commits_of_others_excuse_a_wait_but_not_a_table_lock_or_a_hanging_commit() {
        assert_eq!(alarms(|_| vec![Waits(2, 1), NewMessage]), NEVER);
        assert_eq!(alarms(|_| vec![LocksInbox(1), NewMessage]), [(30, 120)]);
        assert_eq!(alarms(|_| vec![CommitHangs, NewMessage]), [(30, 120)]);
    }

    #[test]
    fn a_consumer_that_gives_up_and_pauses_causes_one_steady_alarm() {
        assert_eq!(alarms(|second| retry(second, 15, 1)), [(30, 120)]);
        assert_eq!(alarms(|second| retry(second, 50, 1)), [(50, 120)]);
    }

    #[test]
    fn duplicates_in_a_batch_that_keeps_timing_out_do_not_hide_its_blocker() {
        let timeline = |second| vec![Waits(second, 999), Duplicate];
        assert_eq!(alarms(timeline), [(30, 120)]);
        let changing = |second| vec![Waits(second, successor(second)), Duplicate, Rollback];
        assert_eq!(alarms(changing), [(30, 120)]);
    }

    #[test]
    fn commits_are_tested_from_a_wait_for_a_standby_until_one_succeeds() {
        let (mut blockages, mut counters) = Default::default();
        for (facts, needs_test) in [
            (vec![Works(1)], false),
            (vec![Commits(1), NewMessage], true),
            (vec![CommitHangs, NewMessage], true),
            (vec![NewMessage], false),
        ] {
            record(&mut blockages, &mut counters, &facts, Instant::now());
            assert_eq!(blockages.needs_test_commit(), needs_test);
        }
    }

    #[test]
    fn a_consumer_that_has_given_up_for_good_is_not_blocked() {
        assert_eq!(alarms(|second| retry(second, 999, 1)), NEVER);
    }

    #[test]
    fn an_alarm_ends_with_the_blocker_even_while_the_consumer_pauses() {
        let timeline = |second| match second {
            ..=50 => retry(second, 15, 1),
            _ => Vec::new(),
        };
        assert_eq!(alarms(timeline), [(30, 50)]);
    }

    #[test]
    fn short_locks_never_add_up_if_a_consumer_gets_through_between_them() {
        for message in [NewMessage, Duplicate] {
            // The statistics may show it only after the next lock has been seen.
            for delay in [0, 5] {
                let timeline = |second| {
                    let blocker = successor(second);
                    let mut facts = vec![LocksInbox(blocker), Waits(second, blocker)];
                    facts.extend((second % 10 == delay).then_some(message));
                    facts
                };
                assert_eq!(alarms(timeline), NEVER);
            }
        }
    }

    #[test]
    fn blockers_that_replace_each_other_add_up_if_no_consumer_gets_through() {
        let lock = |second| vec![LocksInbox(successor(second))];
        assert_eq!(alarms(lock), [(30, 120)]);
        let one_wait = |second| vec![Waits(1, successor(second))];
        assert_eq!(alarms(one_wait), [(30, 120)]);
        let retries = |second| retry(second, 15, successor(second));
        assert_eq!(alarms(retries), [(30, 120)]);
    }

    #[test]
    fn an_alarm_about_changing_blockers_ends_with_a_commit_or_after_30_quiet_seconds() {
        let timeline = |second, afterwards: &[Fact]| match second {
            ..=45 => retry(second, 15, successor(second)),
            _ => afterwards.to_vec(),
        };
        assert_eq!(alarms(|second| timeline(second, &[Duplicate])), [(30, 45)]);
        assert_eq!(alarms(|second| timeline(second, &[])), [(30, 75)]);
    }

    #[test]
    fn rare_short_blockages_of_an_idle_inbox_do_not_add_up() {
        let waits = |second| retry(second, 40, successor(second));
        assert_eq!(alarms(waits), NEVER);
        let locks = |second| Vec::from_iter((second % 10 == 0).then_some(LocksInbox(second)));
        assert_eq!(alarms(locks), NEVER);
    }

    #[test]
    fn a_long_queue_of_consumers_is_normal_while_its_head_changes() {
        let timeline = |second| {
            let head = successor(second);
            vec![Works(head), Waits(head + 1, head), Waits(1, head + 1)]
        };
        assert_eq!(alarms(timeline), NEVER);
    }

    #[test]
    fn without_counters_only_a_blocker_or_a_wait_that_stays_is_reported() {
        let busy = |second| vec![NoCounters, Waits(second, successor(second))];
        assert_eq!(alarms(busy), NEVER);
        let others_commit = |second| vec![NoCounters, Waits(998, 999), Works(second)];
        assert_eq!(alarms(others_commit), NEVER);
        let one_blocker = |second| vec![NoCounters, Waits(second, 999)];
        assert_eq!(alarms(one_blocker), [(30, 120)]);
        let one_wait = |second| vec![NoCounters, Waits(1, successor(second))];
        assert_eq!(alarms(one_wait), [(30, 120)]);
    }

    #[test]
    fn a_glance_lowers_the_limit_only_for_what_it_has_found() {
        let start = Instant::now();
        let (mut blockages, mut counters) = Default::default();
        for (now, is_undecided) in [(start, true), (start + GLANCE, false)] {
            record(&mut blockages, &mut counters, &[LocksInbox(1)], now);
            assert_eq!(blockages.is_undecided(start, now), is_undecided);
        }
        blockages.end_glance(start + GLANCE);
        assert!(blockages.problem(INBOX).is_some());

        for glances in 2..5 {
            let now = start + glances * GLANCE;
            record(&mut blockages, &mut counters, &[Waits(2, 3)], now);
            assert!(blockages.problem(INBOX).is_none());
        }
    }
}
