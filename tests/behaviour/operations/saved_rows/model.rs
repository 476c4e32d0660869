//! Random redeliveries, deletes, open transactions, holds, releases and midnights. Each row has a
//! topic of its own, by which it is followed.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use sqlx::PgConnection;

use super::*;
use crate::support::{
    scenario::{attempt_on, later_message_id},
    seed,
};

const STEPS: u32 = 70;
const MESSAGES_PER_DAY: u32 = 6;

/// A statement that meets the lock of an open transaction gives up, as a consumer would.
const IMPATIENT: &str = "set local lock_timeout = '20ms'";

struct World {
    scenario: Scenario,
    random: StdRng,
    /// Days count from the first one, which is 0.
    today: u32,
    rows_sent: u32,
    open: Option<PgConnection>,
    /// For each held day, the rows that it had when `hold` succeeded.
    held: BTreeMap<u32, BTreeSet<String>>,
    /// For each day, the rows that have been seen among its saved ones.
    saved: BTreeMap<u32, BTreeSet<String>>,
}

#[tokio::test]
#[ignore = "slow"]
async fn a_held_row_can_be_read_once_and_a_saved_row_stays_as_long_as_its_partition() {
    for mode in [GUARDED, UUIDV7] {
        let mut world = World::new(mode).await;
        // Whatever the seed, some rows are saved and then released.
        world.hold(0).await;
        world.scenario.app.execute(&delete(0)).await;
        world.check().await;
        world.release(0).await;
        for _ in 0..STEPS {
            world.check().await;
            world.step().await;
        }
        world.check().await;
    }
}

impl World {
    async fn new(mode: &str) -> Self {
        let scenario = Scenario::empty().await;
        let init = ["init", mode, "--retention=2d", "--removal-delay=0s"];
        scenario.ok(&init).await;
        let mut world = Self {
            scenario,
            random: StdRng::seed_from_u64(seed()),
            today: 0,
            rows_sent: 0,
            open: None,
            held: BTreeMap::new(),
            saved: BTreeMap::new(),
        };
        world.deliver_new_messages().await;
        world
    }

    async fn step(&mut self) {
        let day = self.recent_day();
        match self.random.random_range(0..20) {
            0..7 => {
                let change = self.change();
                drop(attempt(&self.scenario.app, &change).await);
            }
            7..11 => self.begin_or_end_transaction().await,
            11..14 => self.hold(day).await,
            14..16 => self.release(day).await,
            16..18 => self.forget().await,
            _ => self.pass_midnight().await,
        }
    }

    fn recent_day(&mut self) -> u32 {
        self.today.saturating_sub(self.random.random_range(0..3))
    }

    fn message(&mut self) -> uuid::Uuid {
        let number = self.random.random_range(0..MESSAGES_PER_DAY);
        later_message_id(self.recent_day(), number)
    }

    fn delivery(&mut self, id: uuid::Uuid) -> String {
        self.rows_sent += 1;
        format!(
            "insert into inbox (message_id, topic) values ('{id}', '{id} {}') on conflict do nothing",
            self.rows_sent
        )
    }

    /// A redelivery or a delete.
    fn change(&mut self) -> String {
        let id = self.message();
        if self.random.random_bool(0.6) {
            format!("{IMPATIENT}; {}", self.delivery(id))
        } else {
            format!("{IMPATIENT}; delete from inbox where message_id = '{id}'")
        }
    }

    async fn deliver_new_messages(&mut self) {
        for number in 0..MESSAGES_PER_DAY {
            let delivery = self.delivery(later_message_id(self.today, number));
            self.scenario.app.execute(&delivery).await;
        }
    }

    /// A transaction begins with a change or only with a snapshot, and ends with a change.
    async fn begin_or_end_transaction(&mut self) {
        let change = self.change();
        if let Some(open) = self.open.take() {
            drop(finish(open, &change).await);
        } else if self.random.random_bool(0.5) {
            self.open = Some(self.scenario.snapshot().await);
        } else {
            let mut open = self.scenario.open_transaction("select").await;
            drop(attempt_on(&mut open, &change).await);
            self.open = Some(open);
        }
    }

    async fn hold(&mut self, day: u32) {
        let hold = self.scenario.inboxd(&["hold", &date(day)]).run().await;
        if hold.code == Some(0) {
            let rows = self.rows(day).await.unwrap();
            self.held.entry(day).or_default().extend(rows);
        } else {
            assert!(self.open.is_some(), "{hold:?}");
            hold.fails(1, "is kept");
        }
    }

    async fn release(&mut self, day: u32) {
        let release = self.scenario.inboxd(&["release", &date(day)]).run().await;
        if self.held.remove(&day).is_some() {
            release.success();
        }
    }

    async fn forget(&mut self) {
        if let Some(open) = self.open.take() {
            commit(open).await;
        }
        let id = self.message().to_string();
        let forget = ["message", &id, "--forget", "--reason=test"];
        let output = self.scenario.inboxd(&forget).run().await;
        if output.code != Some(0) {
            let causes = ["has a retention hold", "no message with this key"];
            let has_cause = causes.iter().any(|cause| output.stderr.contains(cause));
            assert!(has_cause, "{output:?}");
            return;
        }
        for day in 0..=self.today {
            let copies = self.saved_rows(day).await;
            assert!(copies.iter().all(|row| !row.starts_with(&id)), "{id}");
            let seen = self.saved.entry(day).or_default();
            seen.retain(|row| !row.starts_with(&id));
        }
    }

    /// A run would wait for an open transaction, so only the clock moves then.
    async fn pass_midnight(&mut self) {
        self.today += 1;
        self.scenario.skip_days(1);
        if self.open.is_none() {
            self.scenario.run().await;
        }
        self.deliver_new_messages().await;
    }

    async fn check(&mut self) {
        for day in 0..=self.today {
            let saved = self.saved_rows(day).await;
            let Some(rows) = self.rows(day).await else {
                assert!(!self.held.contains_key(&day), "day {day} was held");
                assert_eq!(saved, [""; 0], "day {day} was dropped");
                continue;
            };
            for held in self.held.get(&day).into_iter().flatten() {
                let copies = rows.iter().chain(&saved).filter(|row| *row == held);
                assert_eq!(copies.count(), 1, "{held} of day {day}");
            }
            let saved = BTreeSet::from_iter(saved);
            let seen = self.saved.insert(day, saved.clone()).unwrap_or_default();
            assert!(saved.is_superset(&seen), "day {day} has lost saved rows");
        }
    }

    /// `None` if the day's partition was dropped.
    async fn rows(&self, day: u32) -> Option<Vec<String>> {
        let table = format!("inbox_{}", date(day).replace('-', "_"));
        self.read(&table, "topic::text").await
    }

    async fn saved_rows(&self, day: u32) -> Vec<String> {
        let table = format!("inbox_held_{}", date(day).replace('-', ""));
        let rows = self.read(&table, "saved_row ->> 'topic'").await;
        rows.unwrap_or_default()
    }

    async fn read(&self, table: &str, topic: &str) -> Option<Vec<String>> {
        if !self.scenario.exists(table).await {
            return None;
        }
        let query = format!("select array(select {topic} from {table})");
        Some(self.scenario.app.value(&query).await)
    }
}

fn date(day: u32) -> String {
    let first: chrono::NaiveDate = FIRST_DAY.parse().unwrap();
    (first + chrono::Days::new(day.into())).to_string()
}
