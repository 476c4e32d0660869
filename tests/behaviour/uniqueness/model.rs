//! Random sequences of inserts, steps of the clock, runs and accidents, against a model of what
//! must be remembered.

mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chrono::{DateTime, NaiveDate, TimeDelta, TimeZone, Utc};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};
use sqlx::{AssertSqlSafe, Connection};
use uuid::Uuid;

use crate::support::consumer::{Style, code, create_work, process};
use crate::support::{Database, Proxy, Server, inboxd};

/// Longer than the default, and given to `init` alone.
const RETENTION: TimeDelta = TimeDelta::days(10);
const REMOVAL_DELAY: TimeDelta = TimeDelta::hours(24);
const DETACH: &str = "alter table inbox detach partition {}";

#[derive(Debug, Clone)]
enum Action {
    /// Messages that were never delivered before.
    Deliver(Style, usize),
    /// Messages that may have been processed before.
    Redeliver(Style, Vec<Index>),
    StepClock {
        hours: i64,
    },
    /// A run under this role, without any settings.
    Run(&'static str),
    /// A run that gets no answer to a statement with this text.
    SilentRun(&'static str),
    /// A hold on the day of a message, some milliseconds after the start of a run.
    Hold(Index, u64),
    Release(Index),
    DropControlSchema,
    RestartServer,
    /// Somebody removes a partition without inboxd.
    DropPartition(Index),
    DetachPartition(Index),
    /// Somebody detaches a partition, so that a run does not know it again, and attaches it later.
    TakePartition(Index),
    ReturnPartitions,
    /// An undo that is killed after some milliseconds. If it is complete, an adoption follows.
    Undo(u64),
    CancelUndo,
}

fn action() -> impl Strategy<Value = Action> {
    let style = || prop_oneof![Just(Style::Skip), Just(Style::Catch), Just(Style::Batch)];
    prop_oneof![
        4 => (style(), 1..50_usize).prop_map(|(style, count)| Action::Deliver(style, count)),
        8 => (style(), proptest::collection::vec(any::<Index>(), 1..30))
            .prop_map(|(style, messages)| Action::Redeliver(style, messages)),
        4 => (1..30_i64).prop_map(|hours| Action::StepClock { hours }),
        3 => prop_oneof![Just(-30), Just(-2), Just(24 * 5), Just(24 * 40)]
            .prop_map(|hours| Action::StepClock { hours }),
        9 => select(&["app", "dba", "postgres"]).prop_map(Action::Run),
        1 => select(&["concurrently", "drop table", "attach partition"])
            .prop_map(Action::SilentRun),
        2 => (any::<Index>(), 0..150_u64).prop_map(|(index, delay)| Action::Hold(index, delay)),
        1 => any::<Index>().prop_map(Action::Release),
        1 => Just(Action::DropControlSchema),
        1 => Just(Action::RestartServer),
        1 => any::<Index>().prop_map(Action::DropPartition),
        1 => any::<Index>().prop_map(Action::DetachPartition),
        1 => any::<Index>().prop_map(Action::TakePartition),
        2 => Just(Action::ReturnPartitions),
        3 => prop_oneof![200..1_500_u64, Just(30_000)].prop_map(Action::Undo),
        1 => Just(Action::CancelUndo),
    ]
}

#[test]
#[ignore = "slow"]
fn a_message_is_a_duplicate_exactly_while_the_inbox_remembers_it() {
    let server = Server::start(&[]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let roles = "create role app login; create role dba login in role app";
    runtime.block_on(async { server.database().await.execute(roles).await });
    let cases = std::env::var("PROPTEST_CASES").map_or(5, |cases| cases.parse().unwrap());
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
            world.run("app").await;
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
    furthest_run: DateTime<Utc>,
    last_run: DateTime<Utc>,
    held: BTreeSet<NaiveDate>,
    /// The messages of held days that were there when their hold began.
    protected: BTreeMap<Uuid, NaiveDate>,
    partition_removed: bool,
    /// Partitions that somebody took away, with their bounds.
    taken: Vec<(String, String)>,
    /// Whether somebody attached a partition after the last run. Until the next one, the guard may
    /// not know its messages.
    partition_returned: bool,
}

impl<'a> World<'a> {
    async fn create(server: &'a Server) -> Self {
        let start = Utc.with_ymd_and_hms(2027, 12, 25, 12, 0, 0).unwrap();
        server.clock.set(start);
        let database = server.database().await;
        database
            .execute(&format!("alter database {} owner to app", database.name()))
            .await;
        inboxd(&database.as_role("app"), &["init", "--retention", "10d"])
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
            furthest_run: start,
            last_run: start,
            held: BTreeSet::new(),
            protected: BTreeMap::new(),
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
            Action::Run(role) => self.run(role).await,
            Action::SilentRun(statement) => {
                let proxy = Proxy::start(self.server.port).await;
                proxy.swallow_answer_to(statement);
                let silent = Database::on_port(proxy.port, self.database.name());
                inboxd(&silent, &["run"])
                    .clock(&self.server.clock)
                    .run()
                    .await;
                self.run("app").await;
            }
            Action::Hold(index, delay) if !self.processed.is_empty() => {
                let times: Vec<_> = self.processed.values().copied().collect();
                self.hold(index.get(&times).date_naive(), delay).await;
            }
            Action::Release(index) if !self.held.is_empty() => {
                let day = **index.get(&Vec::from_iter(&self.held));
                self.held.remove(&day);
                self.protected.retain(|_, held| *held != day);
                inboxd(&self.database, &["release", &day.to_string()])
                    .run()
                    .await;
            }
            Action::Hold(..) | Action::Release(_) => {}
            // Only the control schema knows the range of a partition that somebody has detached.
            Action::DropControlSchema if self.partition_removed => {}
            Action::DropControlSchema => {
                self.cancel_undo().await;
                self.database
                    .execute("drop schema if exists inboxd cascade")
                    .await
            }
            Action::RestartServer => {
                self.server.crash();
                self.server.resume();
            }
            Action::DropPartition(index) => self.remove_partition(index, "drop table {}").await,
            Action::DetachPartition(index) => self.remove_partition(index, DETACH).await,
            Action::TakePartition(index) => {
                let take = format!("{DETACH}; comment on table {{}} is null");
                self.remove_partition(index, &take).await;
            }
            Action::ReturnPartitions => self.return_partitions().await,
            Action::Undo(milliseconds) => self.undo(Duration::from_millis(milliseconds)).await,
            Action::CancelUndo => self.cancel_undo().await,
        }
    }

    async fn return_partitions(&mut self) {
        for (partition, bound) in self.taken.drain(..) {
            // Fails if another partition holds these days by now.
            let attach = format!("alter table inbox attach partition {partition} {bound}");
            let result = sqlx::query(AssertSqlSafe(attach))
                .execute(&self.database.pool)
                .await;
            self.partition_returned |= result.is_ok();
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
                // A duplicate leaves its partition.
                self.protected.retain(|id, _| !distinct.contains(id));
                self.processed
                    .extend(distinct.difference(&remembered).map(|id| (*id, now)));
            }
            Err(error) => {
                let excused = code(&error) == "23514" && self.partition_removed;
                assert!(
                    excused,
                    "on {now}, with the last run on {}: {error}",
                    self.last_run
                );
            }
        }
    }

    async fn hold(&mut self, day: NaiveDate, delay_ms: u64) {
        let of_day: Vec<Uuid> = self
            .database
            .value(&format!(
                "select array(select message_id from inbox where inbox_day = '{day}')"
            ))
            .await;
        let run = tokio::spawn(
            inboxd(&self.database, &["run"])
                .clock(&self.server.clock)
                .run(),
        );
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        let hold = inboxd(&self.database, &["hold", &day.to_string()])
            .run()
            .await;
        // A hold that cannot begin to save rows fails, but keeps its partition.
        if hold.code == Some(0) || hold.stderr.contains("is kept, but") {
            self.held.insert(day);

            self.protected
                .extend(of_day.into_iter().map(|id| (id, day)));
        }
        run.await.unwrap();
        self.run("dba").await;
    }

    /// Runs maintenance. It may forget messages only after their retention and the removal delay.
    async fn run(&mut self, role: &str) {
        self.last_run = self.server.clock.now();
        self.furthest_run = self.furthest_run.max(self.last_run);
        let output = inboxd(&self.database.as_role(role), &["run"])
            .clock(&self.server.clock)
            .run()
            .await;
        assert!(matches!(output.code, Some(0 | 1)), "{output:?}");
        // A run does not replace a partition that somebody has taken away.
        (self.partition_removed, self.partition_returned) = (!self.taken.is_empty(), false);
        let remembered = self.remembered().await;
        let retained =
            |processed: &DateTime<Utc>| *processed + RETENTION + REMOVAL_DELAY > self.furthest_run;
        for (id, processed) in self
            .processed
            .iter()
            .filter(|(id, _)| !self.lost.contains(*id))
        {
            let forgotten = (retained(processed) || self.protected.contains_key(id))
                && !remembered.contains(id);
            assert!(
                !forgotten,
                "a message of {processed} is forgotten on {}",
                self.last_run
            );
        }
    }

    async fn remembered(&self) -> BTreeSet<Uuid> {
        let ids = "select message_id from inbox";
        sqlx::query_scalar(ids)
            .fetch_all(&self.database.pool)
            .await
            .unwrap()
            .into_iter()
            .collect()
    }

    async fn remove_partition(&mut self, index: Index, statement: &str) {
        // A run does not replace the partition of an unfinished undo. It reports the loss.
        self.cancel_undo().await;
        let partitions = "select oid::regclass::text, pg_get_expr(relpartbound, oid)
             from pg_class join pg_inherits on oid = inhrelid
             where inhparent = 'inbox'::regclass order by 1";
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
        // A partition that was taken once has no marker, so a plain detach takes it again.
        let is_taken = format!(
            "select relation is not null and obj_description(relation, 'pg_class') is null
             from to_regclass('{}') as relation",
            partition.0
        );
        if self.database.value(&is_taken).await {
            self.taken.push(partition.clone());
        }
    }
}
