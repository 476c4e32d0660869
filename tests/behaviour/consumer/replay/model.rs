//! Random histories with the lookup in use. A message must be processed exactly if it has no
//! committed row. Unlike the insert, the lookup does not renew a duplicate's retention period, and
//! does not wait for an uncommitted delete. `PROPTEST_CASES` sets the steps for each kind of key.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use futures_util::future::join_all;

use super::*;
use crate::support::seed;

const RETENTION_DAYS: u32 = 3;

/// The messages have the numbers below this. The column `number` is not part of any key.
const MESSAGES: u32 = 60;

/// The columns of a key, and the message that has a certain number.
type KeyKind = (&'static str, fn(u32) -> Message);

const KEY_KINDS: [KeyKind; 4] = [
    ("message_id uuid primary key", |number| {
        message(&number.to_string())
    }),
    // These ids differ only in their case or in a trailing space.
    ("message_id varchar(9) primary key", |number| {
        message(&format!(
            "{}{}",
            number / 3,
            ["é", "É", "é "][number as usize % 3]
        ))
    }),
    ("message_id bigint primary key", |number| {
        message(&format!("+0{number}"))
    }),
    (
        "consumer service, topic text, message_id int, primary key (consumer, topic, message_id)",
        |number| {
            let id = MessageId::new(number / 4).unwrap();
            let topic = ["orders", "refunds"][number as usize % 2];
            Message::new(id, topic)
                .with("consumer", ["billing", "shipping"][number as usize / 2 % 2])
        },
    ),
];

struct World {
    scenario: Scenario,
    random: Rng,
    message: fn(u32) -> Message,
    consumers: Vec<Inbox>,
    today: u32,
    /// The day on which each message was last processed, unless it has been deleted since.
    processed_on: BTreeMap<u32, u32>,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_lookup_skips_only_messages_that_have_a_committed_row() {
    let steps = std::env::var("PROPTEST_CASES").map_or(40, |steps| steps.parse().unwrap());
    let histories = (0..).zip(KEY_KINDS).map(async |(index, kind)| {
        let mut world = World::new(kind, Rng::with_seed(seed() << 2 | index)).await;
        world.assert_lookup_is_in_use().await;
        for step in 0..steps {
            match world.random.u32(0..8) {
                _ if step % 40 == 30 => world.undo_and_adopt().await,
                0 | 1 => world.pass_day().await,
                2 => world.forget().await,
                _ => {}
            }
            world.deliver().await;
        }
        world.assert_lookup_is_in_use().await;
    });
    join_all(histories).await;
}

impl World {
    async fn new((key, message): KeyKind, random: Rng) -> Self {
        let tables = format!(
            "create type service as enum ('billing', 'shipping');
             create table inbox (number int, {key}); create table work (number int)"
        );
        let inbox = || inbox_with_lookup().with_lock_timeout(Duration::from_millis(300));
        Self {
            scenario: adopted(&tables).await,
            random,
            message,
            consumers: vec![
                inbox(),
                inbox().without_prepared_statements(),
                inbox().with_isolation(Isolation::RepeatableRead),
                inbox().with_isolation(Isolation::Serializable),
            ],
            today: 0,
            processed_on: BTreeMap::new(),
        }
    }

    fn batch(&self, numbers: impl IntoIterator<Item = u32>) -> Vec<Message> {
        let message = |number| (self.message)(number).with("number", number);
        numbers.into_iter().map(message).collect()
    }

    async fn numbers(&self, table: &str) -> Vec<u32> {
        let query = format!(
            "select array(select number from {table} where number < {MESSAGES} order by 1)"
        );
        let numbers: Vec<i32> = self.scenario.app.value(&query).await;
        numbers.into_iter().map(i32::unsigned_abs).collect()
    }

    /// Lets a consumer meet ten duplicates, so that it looks its next batch up.
    async fn force_lookup(&self, consumer: &Inbox) {
        let batch = self.batch(MESSAGES..MESSAGES + 10);
        for _ in 0..5 {
            // A lookup fails once after an undo, and a lock wait can time out on a busy machine.
            if let Ok(0) = try_count_new(consumer, &self.scenario.app.pool, &batch).await {
                return;
            }
        }
        panic!("ten duplicates keep failing");
    }

    /// Fails unless duplicates from two days ago stay where they are.
    async fn assert_lookup_is_in_use(&mut self) {
        let (consumer, batch) = (inbox_with_lookup(), self.batch(100..110));
        count_new(&consumer, &self.scenario.app.pool, &batch).await;
        self.pass_day().await;
        self.pass_day().await;
        self.force_lookup(&consumer).await;
        assert_eq!(
            count_new(&consumer, &self.scenario.app.pool, &batch).await,
            0
        );
        assert_eq!(rows_of_today(&self.scenario).await, 10);
    }

    async fn pass_day(&mut self) {
        self.scenario.live_days(1).await;
        self.today += 1;
    }

    /// Deletes some messages. Half of the time, others are delivered before the commit.
    async fn forget(&mut self) {
        let remainder = self.random.u32(0..5);
        let delete =
            format!("delete from inbox where number % 5 = {remainder} and number < {MESSAGES}");
        let deleter = self.scenario.open_transaction(&delete).await;
        if self.random.bool() {
            self.deliver().await;
        }
        commit(deleter).await;
        self.processed_on
            .retain(|number, _| number % 5 != remainder);
    }

    async fn undo_and_adopt(&mut self) {
        self.scenario
            .ok(&["adopt", "--inbox=inbox", "--undo"])
            .await;
        if self.random.bool() {
            self.deliver().await;
        }
        adopt(&self.scenario).await;
    }

    /// Gives overlapping batches to some consumers at once. Their handlers fail for one message.
    async fn deliver(&mut self) {
        let stored = BTreeSet::from_iter(self.numbers("inbox").await);
        for (number, day) in &self.processed_on {
            let has_expired = self.today >= day + RETENTION_DAYS;
            assert!(has_expired || stored.contains(number), "{number} is lost");
        }

        // A new lookup searches all days, and is not suspended by an earlier error.
        for consumer in &mut self.consumers {
            if self.random.u32(0..4) == 0 {
                *consumer = consumer.clone().with_replay_lookup();
            }
        }

        let mut deliveries = Vec::new();
        for _ in 0..self.random.usize(1..=3) {
            let consumer = &self.consumers[self.random.usize(0..6) % 4];
            self.force_lookup(consumer).await;
            let size = self.random.usize(2..25);
            let numbers: Vec<u32> = (0..size).map(|_| self.random.u32(0..MESSAGES)).collect();
            deliveries.push((consumer, numbers, self.random.u32(0..MESSAGES)));
        }
        let runs = deliveries
            .iter()
            .map(|(consumer, numbers, bad)| self.acknowledged(consumer, numbers, *bad));
        let acknowledged = BTreeSet::from_iter(join_all(runs).await.concat());

        let expected = Vec::from_iter(acknowledged.difference(&stored).copied());
        assert_eq!(self.numbers("work").await, expected);
        self.scenario.app.execute("delete from work").await;
        self.processed_on
            .extend(expected.iter().map(|number| (*number, self.today)));
    }

    /// Processes a batch, and returns the messages that may be acknowledged.
    async fn acknowledged(&self, consumer: &Inbox, numbers: &[u32], bad: u32) -> Vec<u32> {
        let handler = async |mut transaction: HandlerTransaction, new: Vec<usize>| {
            let new: Vec<i64> = new.iter().map(|index| numbers[*index].into()).collect();
            let insert = sqlx::query("insert into work select unnest($1)").bind(&new);
            insert.execute(&mut *transaction).await?;
            anyhow::ensure!(!new.contains(&bad.into()), "a bad message");
            Ok(())
        };
        let batch = self.batch(numbers.iter().copied());
        let results = consumer
            .process_batch(&self.scenario.app.pool, &batch, handler)
            .await;

        let mut acknowledged = Vec::new();
        for (number, result) in numbers.iter().zip(results) {
            match result.as_ref().map_err(Error::kind) {
                Ok(_) => acknowledged.push(*number),
                Err(ErrorKind::Handler | ErrorKind::Locked | ErrorKind::Conflict) => {}
                Err(_) => panic!("{result:?}"),
            }
        }
        acknowledged
    }
}
