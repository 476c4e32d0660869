//! Runs the queue, the retry limits and the pause against backlogs and outages, under a simulated
//! clock and with the default settings. Only the broker and the transactions are imitated.
//!
//! Every scenario checks these invariants, which hold for every seed:
//!
//! 1. No message is dead-lettered sooner than its normal retries would dead-letter it.
//! 2. A consumer that settles none of its messages is paused, and so reports that.
//! 3. If good messages are left at the end, the consumer is paused, and each message that it could
//!    try is bad. docs/retries.md lists those states.

use std::{collections::HashSet, time::Duration};

use futures_util::FutureExt;
use tokio::time::{Instant, advance};

use super::{
    pause::{Attempt, Pause},
    retry_limits::{Decision, RetryPolicy},
};
use crate::consumer::{
    BoxError, Error, ErrorKind, Message, MessageId, batch,
    broker::{
        delivery::RawDelivery,
        dispatching::queue::{Arrival, Held, Queue},
        source::{Receipt, Received},
    },
};

const CONCURRENCY: usize = 10;
const SECOND: Duration = Duration::from_secs(1);

/// The broker takes this long to replace a settled message, so retries often come first.
const BROKER_DELAY: Duration = Duration::from_millis(20);

/// The shortest time that 8 attempts take: half of 0.2, 0.4, 0.8, 1.6, 3.2, 6.4 and 10 seconds.
const SHORTEST_RETRIES: Duration = Duration::from_millis(11_300);

/// The longest time that 8 attempts take, if each follows the longest backoff, with a margin.
const LONGEST_RETRIES: Duration = Duration::from_secs(90);

/// With one seed in ten, a test has a run that ends as the third invariant allows. It has more than
/// this many only if something is broken.
const MAX_UNFINISHED_RUNS: u64 = 5;

#[derive(Debug, Clone, Copy)]
struct Scenario {
    messages: usize,
    /// The time between two messages. It is zero for a backlog.
    interval: Duration,
    prefetch: usize,
    batch_size: usize,
    keys: Option<usize>,
    threshold: Option<usize>,
    /// The probability that the message with this index is bad, which means that it always fails.
    bad_share: fn(usize) -> f64,
    /// The probability that a good message fails, by the time since the start.
    failure_rate: fn(Duration) -> f64,
    /// Whether the failure rate applies to the message with this index.
    needs_dependency: fn(usize) -> bool,
    /// The error with which a good message fails.
    failure_kind: ErrorKind,
    duration: Duration,
}

const BACKLOG: Scenario = Scenario {
    messages: 1_000,
    interval: Duration::ZERO,
    prefetch: 200,
    batch_size: 1,
    keys: None,
    threshold: Some(10),
    bad_share: |_| 0.0,
    failure_rate: |_| 0.0,
    needs_dependency: |_| true,
    failure_kind: ErrorKind::Handler,
    duration: Duration::from_secs(2_400),
};

#[derive(Debug, Default)]
struct Outcome {
    good_left: usize,
    bad_left: usize,
    good_dead_letters: usize,
    /// The time from the start to the last commit.
    last_commit: Duration,
    /// The number of rounds in which a retry has run during a pause.
    rounds: usize,
    dead_letters_in_pause: usize,
}

/// The receipt of the message with this index.
struct Index(usize);

impl Receipt for Index {
    async fn ack(self) -> Result<(), BoxError> {
        Ok(())
    }

    async fn dead_letter(&self, _: &RawDelivery, _: &[(&str, String)]) -> Result<(), BoxError> {
        Ok(())
    }
}

struct Transaction {
    batch: Vec<Held<Index>>,
    attempt: Attempt,
    ends_at: Instant,
    culprit: Option<usize>,
}

struct Simulation {
    scenario: Scenario,
    start: Instant,
    is_bad: Vec<bool>,
    is_settled: Vec<bool>,
    /// For each message, the times at which it has failed outside a batch.
    failures: Vec<Vec<Instant>>,
    /// When the consumer last settled a message, had none, or was paused.
    explained_at: Instant,
    delivered: usize,
    next_fetch: Instant,
    queue: Queue<Index>,
    policy: RetryPolicy,
    pause: Pause,
    running: Vec<Transaction>,
    /// When the last round that was counted began.
    last_round: Option<Instant>,
    outcome: Outcome,
}

impl Simulation {
    fn new(scenario: Scenario) -> Self {
        let draw = |index| fastrand::f64() < (scenario.bad_share)(index);
        let is_bad: Vec<bool> = (0..scenario.messages).map(draw).collect();
        let bad = is_bad.iter().filter(|is_bad| **is_bad).count();
        let policy = RetryPolicy::default();
        Self {
            scenario,
            start: Instant::now(),
            is_bad,
            is_settled: vec![false; scenario.messages],
            failures: vec![Vec::new(); scenario.messages],
            explained_at: Instant::now(),
            delivered: 0,
            next_fetch: Instant::now(),
            queue: Queue::new(scenario.batch_size),
            pause: Pause::new(scenario.threshold, policy.backoff),
            policy,
            running: Vec::new(),
            last_round: None,
            outcome: Outcome {
                good_left: scenario.messages - bad,
                bad_left: bad,
                ..Outcome::default()
            },
        }
    }

    /// When the broker delivers the next message. `None` if there is no message or no room.
    fn next_delivery(&self) -> Option<Instant> {
        let published_at = self.start + self.scenario.interval * self.delivered as u32;
        let is_possible = self.delivered < self.scenario.messages && !self.is_prefetch_full();
        is_possible.then_some(published_at.max(self.next_fetch))
    }

    fn is_prefetch_full(&self) -> bool {
        self.queue.len() >= self.scenario.prefetch
    }

    fn deliver(&mut self) {
        while self.next_delivery().is_some_and(|at| at <= Instant::now()) {
            let index = self.delivered;
            let id = MessageId::new(index.to_string()).unwrap();
            let key = self.scenario.keys.map(|keys| index % keys);
            self.queue.push(Arrival {
                received: Received::new(RawDelivery::new("orders", ""), Index(index)),
                id: Some(id.clone()),
                ordering_key: key.map(|key| key.to_string().as_bytes().into()),
                has_place_in_order: true,
                message: Ok(Message::new(id, "orders")),
            });
            self.delivered += 1;
        }
        if self.is_prefetch_full() {
            self.next_fetch = Instant::now() + BROKER_DELAY;
        }
    }

    fn start_transactions(&mut self) {
        while self.running.len() < CONCURRENCY
            && let Some(batch) = self.queue.take(Duration::ZERO, self.pause.retries_from())
        {
            let round = self.pause.retries_from().filter(|_| !batch[0].is_untried());
            if round.is_some() && round != self.last_round {
                self.last_round = round;
                self.outcome.rounds += 1;
            }

            let rate = (self.scenario.failure_rate)(self.start.elapsed());
            let fails = |held: &Held<Index>| {
                let Index(index) = held.receipt;
                let needs_dependency = (self.scenario.needs_dependency)(index);
                self.is_bad[index] || (needs_dependency && fastrand::f64() < rate)
            };
            let culprit = batch.iter().position(fails);
            // A failure is faster than a commit, which makes failures in a row more likely.
            let duration_ms = fastrand::u64(if culprit.is_some() { 1..5 } else { 5..15 });
            self.running.push(Transaction {
                attempt: self.queue.begin_attempt(&batch, self.is_prefetch_full()),
                batch,
                ends_at: Instant::now() + Duration::from_millis(duration_ms),
                culprit,
            });
        }
    }

    fn next_event(&self) -> Option<Instant> {
        let retry = self
            .queue
            .next_deadline(Duration::ZERO, self.pause.retries_from())
            .filter(|_| self.running.len() < CONCURRENCY);
        let ends = self.running.iter().map(|running| running.ends_at);
        ends.chain(retry).chain(self.next_delivery()).min()
    }

    fn finish(&mut self, mut transaction: Transaction) {
        let (now, attempt) = (Instant::now(), transaction.attempt);
        match (&mut transaction.batch[..], transaction.culprit) {
            (_, None) => {
                self.pause.record_commit(attempt, now);
                self.outcome.last_commit = self.start.elapsed();
                return self.settle(&transaction.batch);
            }
            ([held], Some(_)) => {
                let Index(index) = held.receipt;
                let error = match self.is_bad[index] {
                    true => Error::new(ErrorKind::Handler, "malformed"),
                    false => Error::new(self.scenario.failure_kind, "503"),
                };
                self.failures[index].push(now);
                held.max_batch = 1;
                held.history.record_failure(&error, 0, &self.pause, now);
                let failed = held.as_failed(attempt);
                let history = &mut held.history;
                let decision = self
                    .policy
                    .decide(history, &error, failed, &mut self.pause, now);
                let Decision::Retry { after, .. } = decision else {
                    self.record_dead_letter(index);
                    return self.settle(&transaction.batch);
                };
                held.delay(now, after);
            }
            (messages, culprit) => {
                for part in batch::split(messages.len(), culprit) {
                    for held in &mut messages[part.clone()] {
                        held.max_batch = part.len();
                    }
                }
            }
        }
        self.queue.put_back(transaction.batch);
    }

    /// Counts a dead letter, and checks the first invariant.
    fn record_dead_letter(&mut self, index: usize) {
        let failures = &self.failures[index];
        let (attempts, time) = (failures.len(), failures[0].elapsed());
        assert!(
            attempts >= self.policy.attempts as usize && time >= SHORTEST_RETRIES,
            "message {index} was dead-lettered after {attempts} attempts in {time:?}: {:?}",
            self.scenario
        );
        self.outcome.good_dead_letters += usize::from(!self.is_bad[index]);
        self.outcome.dead_letters_in_pause += usize::from(self.pause.is_paused());
    }

    /// Checks the second invariant. A handler that postpones its messages is exempt, because the
    /// worker logs those instead.
    fn assert_no_silent_stall(&mut self) {
        let postpones = self.scenario.failure_kind == ErrorKind::Postponed;
        if self.queue.is_empty() || self.pause.is_paused() || postpones {
            self.explained_at = Instant::now();
        }
        let stalled_for = self.explained_at.elapsed();
        assert!(stalled_for < LONGEST_RETRIES, "{:?}", self.scenario);
    }

    /// Checks the third invariant.
    fn assert_finished_or_blocked_by_bad_messages(&self) {
        if self.outcome.good_left == 0 {
            return;
        }
        let mut keys = HashSet::new();
        let key = |index: usize| self.scenario.keys.map_or(index, |keys| index % keys);
        let are_all_bad = (0..self.delivered)
            .filter(|index| !self.is_settled[*index] && keys.insert(key(*index)))
            .all(|index| self.is_bad[index]);
        assert!(
            self.pause.is_paused() && are_all_bad,
            "{:?}: {:?}",
            self.scenario,
            self.outcome
        );
    }

    fn settle(&mut self, batch: &[Held<Index>]) {
        self.explained_at = Instant::now();
        if self.is_prefetch_full() {
            self.next_fetch = Instant::now() + BROKER_DELAY;
        }
        self.queue.mark_settled(batch);
        for held in batch {
            self.is_settled[held.receipt.0] = true;
            match self.is_bad[held.receipt.0] {
                true => self.outcome.bad_left -= 1,
                false => self.outcome.good_left -= 1,
            }
        }
    }
}

fn simulate(scenario: Scenario) -> Outcome {
    simulate_run(scenario, 0)
}

/// Repeats each scenario with other random numbers until it has processed every good message.
/// Returns the outcomes of all runs.
fn simulate_until_finished(scenarios: impl IntoIterator<Item = Scenario>) -> Vec<Outcome> {
    let (mut outcomes, mut unfinished) = (Vec::new(), 0);
    for scenario in scenarios {
        loop {
            let outcome = simulate_run(scenario, unfinished);
            let has_finished = outcome.good_left == 0;
            outcomes.push(outcome);
            if has_finished {
                break;
            }
            unfinished += 1;
            assert!(unfinished <= MAX_UNFINISHED_RUNS, "{scenario:?}");
        }
    }
    outcomes
}

/// Runs until the scenario's time is over, or until no message is left. The random numbers depend
/// only on `run` and on the variable `PROPTEST_RNG_SEED`.
fn simulate_run(scenario: Scenario, run: u64) -> Outcome {
    let seed: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    fastrand::seed(seed ^ run << 32);
    let mut simulation = Simulation::new(scenario);
    let end = simulation.start + scenario.duration;
    while let Some(next) = simulation.next_event().filter(|next| *next < end) {
        advance_to(next);
        simulation.assert_no_silent_stall();
        let has_ended = |running: &mut Transaction| running.ends_at <= Instant::now();
        let ended: Vec<_> = simulation.running.extract_if(.., has_ended).collect();
        for transaction in ended {
            simulation.finish(transaction);
        }
        simulation.deliver();
        simulation.start_transactions();
    }
    advance_to(end);
    simulation.assert_no_silent_stall();
    simulation.assert_finished_or_blocked_by_bad_messages();
    simulation.outcome
}

/// The first poll moves the clock. The rest would only let other tasks run, and there are none.
fn advance_to(instant: Instant) {
    advance(instant - Instant::now()).now_or_never();
}

/// The scenario with and without batches, and with and without ordered keys.
fn variants(scenario: Scenario) -> [Scenario; 4] {
    [(1, None), (50, None), (1, Some(40)), (50, Some(40))].map(|(batch_size, keys)| Scenario {
        batch_size,
        keys,
        ..scenario
    })
}

#[tokio::test(start_paused = true)]
async fn every_good_message_of_a_backlog_is_usually_processed_if_a_fifth_or_half_are_bad() {
    let shares: [fn(usize) -> f64; 3] = [
        |_| 0.2,
        |_| 0.5,
        // Long runs of bad messages start many pauses, also while the prefetch is full.
        |index| f64::from(index % 30 >= 15),
    ];
    let backlogs = shares.map(|bad_share| Scenario {
        messages: 400,
        prefetch: 50,
        bad_share,
        ..BACKLOG
    });
    for outcome in simulate_until_finished(backlogs.into_iter().flat_map(variants)) {
        assert_eq!(outcome.good_dead_letters, 0, "{outcome:?}");
        // Only the bad messages that the consumer holds at the end can remain.
        assert!(
            outcome.good_left > 0 || outcome.bad_left <= 50,
            "{outcome:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn ordered_keys_usually_get_past_their_bad_messages_while_the_prefetch_has_room() {
    simulate_until_finished([15, 20, 30, 40].map(|keys| Scenario {
        prefetch: 2_000,
        keys: Some(keys),
        bad_share: |_| 0.5,
        ..BACKLOG
    }));
}

#[tokio::test(start_paused = true)]
async fn a_pause_dead_letters_a_message_that_blocks_its_key_only_after_all_its_attempts() {
    let traffic = [
        (16, Duration::ZERO),
        (40, Duration::ZERO),
        (40, SECOND / 20),
    ];
    let scenarios = traffic.map(|(keys, interval)| Scenario {
        messages: 800,
        interval,
        keys: Some(keys),
        bad_share: |_| 0.3,
        // Good messages fail too, in two of every ten seconds.
        failure_rate: |time| f64::from(time.as_secs() % 10 >= 8),
        ..BACKLOG
    });
    for outcome in simulate_until_finished(scenarios) {
        assert!(
            outcome.good_left > 0 || outcome.dead_letters_in_pause > 0,
            "{outcome:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_whose_good_messages_all_wait_behind_bad_ones_stays_paused_and_keeps_them() {
    let scenario = Scenario {
        keys: Some(20),
        bad_share: |index| f64::from(index < 20),
        ..BACKLOG
    };
    let outcome = simulate(scenario);
    assert_eq!((outcome.good_left, outcome.bad_left), (980, 20));
}

#[tokio::test(start_paused = true)]
async fn occasional_failures_of_good_messages_rarely_stop_a_backlog_in_which_half_are_bad() {
    let backlog = Scenario {
        bad_share: |_| 0.5,
        failure_rate: |_| 0.05,
        duration: 6_000 * SECOND,
        ..BACKLOG
    };
    simulate_until_finished(variants(backlog));
}

#[tokio::test(start_paused = true)]
async fn good_messages_behind_300_bad_ones_are_processed_at_once() {
    for batch_size in [1, 50] {
        let scenario = Scenario {
            messages: 350,
            prefetch: 1_000,
            batch_size,
            bad_share: |index| if index < 300 { 1.0 } else { 0.0 },
            duration: SECOND,
            ..BACKLOG
        };
        assert_eq!(simulate(scenario).good_left, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_traffic_in_which_half_are_bad_clears_a_burst_of_bad_messages() {
    for interval in [SECOND / 20, SECOND] {
        let scenario = Scenario {
            messages: 2_000,
            interval,
            prefetch: 1_000,
            bad_share: |index| match index {
                0..300 => 1.0,
                300..1_400 => 0.5,
                _ => 0.0,
            },
            ..BACKLOG
        };
        let outcome = simulate(scenario);
        assert_eq!((outcome.good_left, outcome.bad_left), (0, 0));
        assert!(outcome.last_commit < interval * 2_000 + SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn without_the_pause_a_queue_of_bad_messages_is_dead_lettered_completely() {
    let scenario = Scenario {
        threshold: None,
        bad_share: |_| 1.0,
        duration: 200 * SECOND,
        ..BACKLOG
    };
    assert_eq!(simulate(scenario).bad_left, 0);
}

/// Simulates good messages whose handler fails at this rate, as a backlog that fits in the
/// prefetch, as a larger one, and as steady traffic. Asserts that they are all settled in the end.
fn simulate_good_messages(failure_rate: fn(Duration) -> f64) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for (messages, interval) in [
        (200, Duration::ZERO),
        (600, Duration::ZERO),
        (600, SECOND / 20),
        (600, SECOND / 5),
    ] {
        let traffic = Scenario {
            messages,
            interval,
            failure_rate,
            ..BACKLOG
        };
        for scenario in variants(traffic) {
            let outcome = simulate(scenario);
            assert_eq!(outcome.good_left, 0, "{scenario:?}");
            outcomes.push(outcome);
        }
    }
    outcomes
}

#[tokio::test(start_paused = true)]
async fn a_complete_outage_of_ten_minutes_causes_no_dead_letter() {
    let outage = |time: Duration| f64::from((10..600_000).contains(&time.as_millis()));
    for outcome in simulate_good_messages(outage) {
        assert_eq!(outcome.good_dead_letters, 0, "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_that_spares_some_messages_causes_dead_letters_unless_the_handler_postpones() {
    for failure_kind in [ErrorKind::Handler, ErrorKind::Postponed] {
        let traffic = Scenario {
            messages: 450,
            interval: SECOND / 5,
            failure_rate: |time| f64::from(time < 120 * SECOND),
            needs_dependency: |index| index % 10 >= 3,
            failure_kind,
            ..BACKLOG
        };
        let outcome = simulate(traffic);
        assert_eq!(outcome.good_left, 0);
        match failure_kind {
            ErrorKind::Postponed => assert_eq!(outcome.good_dead_letters, 0),
            _ => assert!(outcome.good_dead_letters > 10, "{outcome:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_dependency_that_flaps_costs_on_average_at_most_one_message_for_each_round() {
    let flapping = |time: Duration| f64::from(time.as_millis() % 1_200 >= 200);
    let (mut dead_letters, mut limit) = (0, 0);
    for outcome in simulate_good_messages(flapping) {
        assert!(
            outcome.dead_letters_in_pause <= outcome.rounds,
            "{outcome:?}"
        );
        // Between two pauses messages succeed, so no limit holds for a single run.
        dead_letters += outcome.good_dead_letters;
        limit += 10 + outcome.rounds;
    }
    assert!(dead_letters <= limit, "{dead_letters} > {limit}");
}

#[tokio::test(start_paused = true)]
async fn a_dependency_that_degrades_and_then_fails_costs_at_most_one_message_for_each_round() {
    let degrading = |time: Duration| match time.as_millis() {
        0..500 => 0.6,
        500..120_000 => 1.0,
        _ => 0.0,
    };
    for outcome in simulate_good_messages(degrading) {
        // Without a pause, the suspects are retried every 10 seconds at the latest.
        let rounds = outcome.rounds.max(120 / 10);
        assert!(outcome.good_dead_letters <= 10 + rounds, "{outcome:?}");
    }
}
