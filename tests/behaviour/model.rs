//! Random sequences of inserts, steps of the clock, runs and accidents, against a model of what must be remembered.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{DateTime, TimeDelta, TimeZone, Utc};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};
use sqlx::{AssertSqlSafe, Connection};
use uuid::Uuid;

use crate::support::consumer::{Style, code, create_work, process};
use crate::support::{Database, Server, inboxd};

const RETENTION: TimeDelta = TimeDelta::days(7);
const REMOVAL_DELAY: TimeDelta = TimeDelta::hours(24);
const DAYS_AHEAD: TimeDelta = TimeDelta::days(7);

#[derive(Debug, Clone)]
enum Action {
    /// Messages that were never delivered before.
    Deliver(Style, usize),
    /// Messages that may have been processed before.
    Redeliver(Style, Vec<Index>),
    StepClock {
        hours: i64,
    },
    Run,
    RestartServer,
    /// Somebody removes a partition without inboxd.
    DropPartition(Index),
    DetachPartition(Index),
    /// Somebody detaches a partition, so that a run does not know it again, and attaches it later.
    TakePartition(Index),
    ReturnPartitions,
}

fn action() -> impl Strategy<Value = Action> {
    let style = || prop_oneof![Just(Style::Skip), Just(Style::Catch), Just(Style::Batch)];
    prop_oneof![
        4 => (style(), 1..50_usize).prop_map(|(style, count)| Action::Deliver(style, count)),
        8 => (style(), proptest::collection::vec(any::<Index>(), 1..30))
            .prop_map(|(style, messages)| Action::Redeliver(style, messages)),
        4 => (1..30_i64).prop_map(|hours| Action::StepClock { hours }),
        1 => prop_oneof![Just(-30), Just(-2), Just(24 * 5), Just(24 * 40)].prop_map(|hours| Action::StepClock { hours }),
        6 => Just(Action::Run),
        1 => Just(Action::RestartServer),
        1 => any::<Index>().prop_map(Action::DropPartition),
        1 => any::<Index>().prop_map(Action::DetachPartition),
        1 => any::<Index>().prop_map(Action::TakePartition),
        2 => Just(Action::ReturnPartitions),
    ]
}

#[test]
fn a_message_is_a_duplicate_exactly_while_the_inbox_remembers_it() {
    let server = Server::start(&[]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let cases = std::env::var("PROPTEST_CASES").map_or(10, |cases| cases.parse().unwrap());
    let config = Config {
        cases,
        max_shrink_iters: 100,
        failure_persistence: None,
        ..Config::default()
    };
    let sequences = proptest::collection::vec(action(), 20..40);
    let result = TestRunner::new(config).run(&sequences, |actions| {
        runtime.block_on(async {
            let mut world = World::create(&server).await;
            for action in actions {
                world.apply(action).await;
            }
            world.run().await;
            world
                .deliver(Style::Skip, &[Uuid::from_u128(rand::random())])
                .await;
        });
        Ok(())
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

struct World<'a> {
    server: &'a Server,
    database: Database,
    /// When each message was processed last.
    processed: BTreeMap<Uuid, DateTime<Utc>>,
    /// Messages whose partition somebody removed.
    lost: BTreeSet<Uuid>,
    /// The latest time at which a run worked. It may have removed what had expired by then.
    latest_run: DateTime<Utc>,
    last_run: DateTime<Utc>,
    partition_removed: bool,
    /// Partitions that somebody took away, with their bounds.
    taken: Vec<(String, String)>,
    /// Whether somebody attached a partition after the last run. Until the next one, the guard may not know its messages.
    partition_returned: bool,
}

impl<'a> World<'a> {
    async fn create(server: &'a Server) -> Self {
        let start = Utc.with_ymd_and_hms(2027, 12, 25, 12, 0, 0).unwrap();
        server.clock.set(start);
        let database = server.database().await;
        inboxd(&database, &["init"])
            .clock(&server.clock)
            .run()
            .await
            .success();
        create_work(&database).await;
        let (processed, lost) = (BTreeMap::new(), BTreeSet::new());
        Self {
            server,
            database,
            processed,
            lost,
            latest_run: start,
            last_run: start,
            partition_removed: false,
            taken: Vec::new(),
            partition_returned: false,
        }
    }

    async fn apply(&mut self, action: Action) {
        match action {
            Action::Deliver(style, count) => {
                let ids: Vec<Uuid> = (0..count)
                    .map(|_| Uuid::from_u128(rand::random()))
                    .collect();
                self.deliver(style, &ids).await;
            }
            Action::Redeliver(style, messages) if !self.processed.is_empty() => {
                let known: Vec<Uuid> = self.processed.keys().copied().collect();
                let ids: Vec<Uuid> = messages.iter().map(|index| *index.get(&known)).collect();
                self.deliver(style, &ids).await;
            }
            Action::Redeliver(..) => {}
            Action::StepClock { hours } => self.server.clock.step(TimeDelta::hours(hours)),
            Action::Run => self.run().await,
            Action::RestartServer => {
                self.server.crash();
                self.server.resume();
            }
            Action::DropPartition(index) => {
                drop(self.remove_partition(index, "drop table {}").await)
            }
            Action::DetachPartition(index) => {
                self.remove_partition(index, "alter table inbox detach partition {}")
                    .await;
            }
            Action::TakePartition(index) => {
                let take = "alter table inbox detach partition {}; comment on table {} is null";
                let taken = self.remove_partition(index, take).await;
                self.taken.push(taken);
            }
            Action::ReturnPartitions => {
                for (partition, bound) in self.taken.drain(..) {
                    // Fails if another partition holds these days by now.
                    let attach = format!("alter table inbox attach partition {partition} {bound}");
                    let result = sqlx::query(AssertSqlSafe(attach))
                        .execute(&self.database.pool)
                        .await;
                    self.partition_returned |= result.is_ok();
                }
            }
        }
    }

    /// Delivers messages in one transaction, and compares what is new with what the inbox holds.
    async fn deliver(&mut self, style: Style, ids: &[Uuid]) {
        let distinct: BTreeSet<Uuid> = ids.iter().copied().collect();
        let remembered = self.remembered().await;
        let expected = distinct.difference(&remembered).count();
        let mut connection = self.database.connect().await;
        let mut transaction = connection.begin().await.unwrap();
        let now = self.server.clock.now();
        match process(&mut transaction, style, ids).await {
            Ok(new) => {
                let right =
                    new.len() == expected || (self.partition_returned && new.len() > expected);
                assert!(
                    right,
                    "{style:?} of {ids:?} on {now}: {} are new, not {expected}",
                    new.len()
                );
                transaction.commit().await.unwrap();
                self.lost.retain(|id| !distinct.contains(id));
                self.processed
                    .extend(distinct.difference(&remembered).map(|id| (*id, now)));
            }
            Err(error) => {
                let excused = match code(&error).as_str() {
                    "23514" => {
                        self.partition_removed
                            || now >= self.last_run + DAYS_AHEAD
                            || now < self.last_run
                    }
                    "IX002" => now < self.latest_run,
                    _ => false,
                };
                assert!(
                    excused,
                    "on {now}, with the last run on {}: {error}",
                    self.last_run
                );
            }
        }
    }

    /// Runs maintenance. It may forget messages only after their retention and the removal delay.
    async fn run(&mut self) {
        self.last_run = self.server.clock.now();
        self.latest_run = self.latest_run.max(self.last_run);
        let output = inboxd(&self.database, &["run"])
            .clock(&self.server.clock)
            .run()
            .await;
        assert!(
            output.code.is_some() && !output.stderr.contains("panicked"),
            "{output:?}"
        );
        (self.partition_removed, self.partition_returned) = (false, false);
        let remembered = self.remembered().await;
        let retained =
            |processed: &DateTime<Utc>| *processed + RETENTION + REMOVAL_DELAY > self.latest_run;
        for (id, processed) in self
            .processed
            .iter()
            .filter(|(id, _)| !self.lost.contains(*id))
        {
            let forgotten = retained(processed) && !remembered.contains(id);
            assert!(
                !forgotten,
                "a message of {processed} is forgotten on {}",
                self.last_run
            );
        }
    }

    async fn remembered(&self) -> BTreeSet<Uuid> {
        let ids = "select message_id from inbox where message_id <> 'ffffffff-ffff-ffff-ffff-ffffffffffff'";
        sqlx::query_scalar(ids)
            .fetch_all(&self.database.pool)
            .await
            .unwrap()
            .into_iter()
            .collect()
    }

    /// Returns the partition with its bounds.
    async fn remove_partition(&mut self, index: Index, statement: &str) -> (String, String) {
        let partitions = "select oid::regclass::text, pg_get_expr(relpartbound, oid)
             from pg_class join pg_inherits on oid = inhrelid where inhparent = 'inbox'::regclass order by 1";
        let partitions = sqlx::query_as(partitions)
            .fetch_all(&self.database.pool)
            .await
            .unwrap();
        let partition: &(String, String) = index.get(&partitions);
        let before = self.remembered().await;
        self.database
            .execute(&statement.replace("{}", &partition.0))
            .await;
        self.lost
            .extend(before.difference(&self.remembered().await));
        self.partition_removed = true;
        partition.clone()
    }
}
