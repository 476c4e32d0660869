//! Decides when a consumer pauses. A service that is down must not turn a whole queue into dead
//! letters, and bad messages must not stop the good ones. This module reads no clock, and
//! `simulation.rs` tests it against backlogs and outages.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    mem,
};

use tokio::time::Instant;

use crate::consumer::{Message, backoff::Backoff, broker::timeouts::LONGEST_WAIT};

/// The state of the pause. Its rules, with the default threshold of ten:
///
/// 1. A failed message becomes *suspect* when an attempt that began after its failure commits. The
///    handler works, so the message is probably at fault. There are two exceptions, in which the
///    failure looks like part of an outage:
///    - The commit is that of a retry, and ends a pause. The handler has then recovered.
///    - Since the failure, a new message has also failed, in the second or a later round of a
///      pause.
/// 2. The consumer pauses when ten different messages have failed in a row, and any commit ends the
///    pause. Suspects count only if a retry has committed since the last pause began.
/// 3. During a pause, new messages are still tried at once, but retries run in rounds of ten.
/// 4. During a pause, only a suspect that blocks other messages uses up attempts. It blocks them if
///    the prefetch is full, or if they have its ordering key. Each round dead-letters at most one
///    such suspect, and only after its last attempt.
/// 5. Outside a pause, at most ten messages are dead-lettered without a commit, and then one for
///    each longest backoff.
///
/// So the pause can postpone a dead letter, but never causes one sooner than normal retries would.
pub(crate) struct Pause {
    /// `None` if the pause is turned off.
    threshold: Option<usize>,
    backoff: Backoff,
    state: State,
    /// When the last pause ended.
    ended_at: Option<Instant>,
    /// The messages that a commit would make suspect, by their number, and when each failed.
    candidates: BTreeMap<u64, Instant>,
    suspects: HashSet<u64>,
    /// Whether a retry has committed since the last pause began. Failures are intermittent then, as
    /// with a service that flaps, and so the suspects may well be good messages.
    has_retry_committed: bool,
    /// The times of the latest dead letters that no commit has followed, oldest first.
    dead_letters: VecDeque<Instant>,
}

enum State {
    /// Holds the messages that have failed since the last commit, and that count by rule 2.
    Running(HashSet<Identity>),
    Paused(Round),
}

/// The current round of retries, or the next one if it has not begun yet.
struct Round {
    number: u32,
    begins_at: Instant,
    failures: usize,
}

/// Tells messages apart, so that the redeliveries of a few bad ones cannot start a pause.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum Identity {
    Known(Message),
    /// A message with neither an id nor a position has only its number in the queue.
    Unknown(u64),
}

/// The circumstances in which an attempt at a message or a batch began.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) started_at: Instant,
    /// Whether none of its messages has failed before.
    pub(crate) is_first: bool,
    /// Whether the prefetch is full, or later messages with the same ordering key are waiting.
    pub(crate) blocks_others: bool,
}

/// A message whose attempt has failed.
pub(crate) struct FailedMessage {
    /// Its number in the queue.
    pub(crate) number: u64,
    pub(crate) identity: Identity,
    pub(crate) attempt: Attempt,
}

/// What the pause requires for a message that has failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    /// The failure uses up an attempt although the consumer is paused.
    UseAttempt,
    DeadLetterToMakeRoom,
}

impl Pause {
    pub(crate) fn new(threshold: Option<usize>, backoff: Backoff) -> Self {
        Self {
            threshold,
            backoff,
            state: State::Running(HashSet::new()),
            ended_at: None,
            candidates: BTreeMap::new(),
            suspects: HashSet::new(),
            has_retry_committed: false,
            dead_letters: VecDeque::new(),
        }
    }

    /// The time before which no retry may begin. `None` if the consumer is not paused.
    pub(crate) fn retries_from(&self) -> Option<Instant> {
        match &self.state {
            State::Running(_) => None,
            State::Paused(round) => Some(round.begins_at),
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.retries_from().is_some()
    }

    /// Whether the consumer was paused at any time from `start` until now.
    pub(crate) fn was_paused_since(&self, start: Instant) -> bool {
        self.is_paused() || self.ended_at.is_some_and(|ended_at| ended_at > start)
    }

    /// Records a failure that the message or its handler may have caused. `is_hopeless` says
    /// whether it would dead-letter the message if there were no pause.
    pub(crate) fn record_failure(
        &mut self,
        failed: FailedMessage,
        is_hopeless: bool,
        now: Instant,
    ) -> Effect {
        let Some(threshold) = self.threshold else {
            return Effect::None;
        };
        let FailedMessage {
            number, attempt, ..
        } = failed;
        let is_suspect = self.suspects.contains(&number);

        let mut effect = Effect::None;
        match &mut self.state {
            State::Running(_) if is_suspect && !self.has_retry_committed => {}
            State::Running(in_a_row) => {
                in_a_row.insert(failed.identity);
                if in_a_row.len() >= threshold {
                    self.has_retry_committed = false;
                    self.schedule_round(1, now);
                }
            }
            // The attempt belongs to an earlier round, or is a first attempt between two rounds.
            State::Paused(round) if attempt.started_at < round.begins_at => {}
            State::Paused(round) => {
                if !is_suspect {
                    round.failures += 1;
                } else if attempt.blocks_others && is_hopeless {
                    effect = Effect::DeadLetterToMakeRoom;
                } else if attempt.blocks_others {
                    effect = Effect::UseAttempt;
                }
                if round.failures >= threshold || effect == Effect::DeadLetterToMakeRoom {
                    let next = round.number.saturating_add(1);
                    self.schedule_round(next, now);
                }
            }
        }

        self.update_candidates(number, attempt, now);
        effect
    }

    /// Records a commit, and ends the pause. Call it only if a handler has run: a duplicate proves
    /// nothing about the handler.
    pub(crate) fn record_commit(&mut self, attempt: Attempt, now: Instant) {
        let was_paused = self.is_paused();
        self.state = State::Running(HashSet::new());
        self.has_retry_committed |= !attempt.is_first;
        if was_paused {
            self.ended_at = Some(now);
        }

        // The commit says nothing about later failures, because an outage may have begun since.
        self.dead_letters.retain(|at| *at > attempt.started_at);
        for (number, failed_at) in mem::take(&mut self.candidates) {
            let is_earlier = failed_at <= attempt.started_at;
            // If a retry ends a pause, the handler has recovered, and the failures were an outage.
            if is_earlier && (!was_paused || attempt.is_first) {
                self.suspects.insert(number);
            } else if !was_paused {
                self.candidates.insert(number, failed_at);
            }
        }
    }

    /// Whether a message may be dead-lettered outside a pause. If so, the dead letter is counted.
    ///
    /// The handler may depend on a service that fails for some messages before it fails for all.
    /// Rule 1 then makes those messages suspect, although they are good. Suspects usually start no
    /// pause, so unless new messages fail too, only this limit keeps them from being dead-lettered.
    pub(crate) fn permit_dead_letter(&mut self, now: Instant) -> bool {
        let Some(threshold) = self.threshold else {
            return true;
        };
        if self.dead_letters.len() >= threshold {
            let is_recent = |at: &Instant| now - *at < self.backoff.longest;
            if self.dead_letters.back().is_some_and(is_recent) {
                return false;
            }
            self.dead_letters.pop_front();
        }
        self.dead_letters.push_back(now);
        true
    }

    /// Forgets the messages that the consumer no longer holds.
    pub(crate) fn retain_messages(&mut self, is_held: impl Fn(u64) -> bool) {
        self.candidates.retain(|number, _| is_held(*number));
        self.suspects.retain(|number| is_held(*number));
    }

    fn schedule_round(&mut self, number: u32, now: Instant) {
        self.state = State::Paused(Round {
            number,
            begins_at: now + self.backoff.pause_after(number).min(LONGEST_WAIT),
            failures: 0,
        });
    }

    /// Notes a failure for rule 1. Failures during a pause count too. Otherwise bursts of bad
    /// messages would fill the prefetch without a suspect among them, and their retries would start
    /// a new pause after every commit.
    fn update_candidates(&mut self, number: u64, attempt: Attempt, now: Instant) {
        if let State::Paused(round) = &self.state {
            if attempt.is_first && round.number > 1 {
                self.candidates.clear();
            }
        } else if self.was_paused_since(attempt.started_at) {
            // This is a late failure from the outage that has just ended.
            return;
        }
        self.candidates.entry(number).or_insert(now);
    }
}

#[cfg(test)]
mod tests {
    use std::{ops::Range, time::Duration};

    use super::*;
    use crate::consumer::broker::timeouts::DEFAULT_BACKOFF;

    /// A pause and a clock. Each attempt takes a millisecond.
    struct Timeline {
        pause: Pause,
        now: Instant,
        tried: HashSet<u64>,
        is_prefetch_full: bool,
        has_attempts_left: bool,
    }

    impl Timeline {
        fn new() -> Self {
            Self {
                pause: Pause::new(Some(10), DEFAULT_BACKOFF),
                now: Instant::now(),
                tried: HashSet::new(),
                is_prefetch_full: false,
                has_attempts_left: false,
            }
        }

        fn begin(&mut self, number: u64) -> Attempt {
            let started_at = self.now;
            self.now += Duration::from_millis(1);
            Attempt {
                started_at,
                is_first: self.tried.insert(number),
                blocks_others: self.is_prefetch_full,
            }
        }

        /// Lets these messages fail, and returns those that are dead-lettered to make room.
        fn fail(&mut self, numbers: Range<u64>) -> Vec<u64> {
            let makes_room = |number: &u64| {
                let failed = FailedMessage {
                    number: *number,
                    identity: Identity::Unknown(*number),
                    attempt: self.begin(*number),
                };
                let is_hopeless = !self.has_attempts_left;
                let effect = self.pause.record_failure(failed, is_hopeless, self.now);
                effect == Effect::DeadLetterToMakeRoom
            };
            numbers.filter(makes_room).collect()
        }

        fn commit(&mut self, number: u64) {
            let attempt = self.begin(number);
            self.pause.record_commit(attempt, self.now);
        }

        fn wait_for_round(&mut self) -> Duration {
            let wait = self.pause.retries_from().unwrap() - self.now;
            self.now += wait;
            wait
        }

        fn suspects(&self) -> Vec<u64> {
            let mut suspects = Vec::from_iter(self.pause.suspects.iter().copied());
            suspects.sort_unstable();
            suspects
        }
    }

    #[test]
    fn only_ten_different_messages_that_are_not_suspect_start_a_pause() {
        let mut timeline = Timeline::new();
        timeline.fail(0..9);
        timeline.commit(100);
        timeline.fail(0..18);
        timeline.fail(0..18);
        assert!(!timeline.pause.is_paused());

        timeline.fail(18..19);
        assert!(timeline.pause.is_paused());
    }

    #[test]
    fn suspects_start_a_pause_once_a_retry_has_committed() {
        let mut timeline = Timeline::new();
        for (failures, commit) in [(0..6, 100), (6..12, 101), (0..12, 11)] {
            timeline.fail(failures);
            assert!(!timeline.pause.is_paused());
            timeline.commit(commit);
        }
        timeline.fail(0..10);
        assert!(timeline.pause.is_paused());
    }

    #[test]
    fn a_commit_says_nothing_about_what_has_happened_since_its_attempt_began() {
        let mut timeline = Timeline::new();
        timeline.fail(0..2);
        let slow = timeline.begin(100);
        timeline.fail(2..4);
        assert!((0..10).all(|_| timeline.pause.permit_dead_letter(timeline.now)));

        timeline.pause.record_commit(slow, timeline.now);
        assert_eq!(timeline.suspects(), [0, 1]);
        assert!(!timeline.pause.permit_dead_letter(timeline.now));

        timeline.commit(101);
        assert_eq!(timeline.suspects(), [0, 1, 2, 3]);
        assert!(timeline.pause.permit_dead_letter(timeline.now));
    }

    #[test]
    fn a_burst_of_failures_is_suspicious_if_a_new_message_commits_at_once() {
        let mut timeline = Timeline::new();
        timeline.fail(0..20);
        timeline.commit(100);
        assert_eq!(timeline.suspects(), Vec::from_iter(0..20));
    }

    #[test]
    fn failures_in_a_longer_pause_are_suspicious_only_if_the_next_new_message_commits() {
        for (ends_the_pause, suspects) in [(7, vec![]), (100, vec![0, 1, 19])] {
            let mut timeline = Timeline::new();
            timeline.fail(0..10);
            timeline.wait_for_round();
            timeline.fail(0..20);
            timeline.wait_for_round();
            timeline.fail(0..2);
            timeline.commit(ends_the_pause);
            assert!(!timeline.pause.is_paused());

            timeline.commit(101);
            assert_eq!(timeline.suspects(), suspects);
        }
    }

    #[test]
    fn each_round_of_ten_failures_is_followed_by_a_longer_wait() {
        let mut timeline = Timeline::new();
        timeline.fail(0..10);
        for limit_ms in [200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000] {
            let limit = Duration::from_millis(limit_ms);
            assert!((limit / 2..=limit).contains(&timeline.wait_for_round()));

            timeline.fail(0..9);
            assert!(timeline.pause.retries_from().unwrap() < timeline.now);
            timeline.fail(9..10);
        }
    }

    #[test]
    fn a_round_dead_letters_one_suspect_and_only_if_it_blocks_others_and_has_no_attempt_left() {
        let mut timeline = Timeline::new();
        timeline.fail(10..15);
        timeline.commit(100);
        timeline.fail(0..10);
        timeline.wait_for_round();
        assert_eq!(timeline.fail(5..15), [0; 0]);

        timeline.is_prefetch_full = true;
        timeline.has_attempts_left = true;
        assert_eq!(timeline.fail(10..15), [0; 0]);

        timeline.has_attempts_left = false;
        assert_eq!(timeline.fail(7..15), [10]);
        timeline.wait_for_round();
        assert_eq!(timeline.fail(11..15), [11]);
    }
}
