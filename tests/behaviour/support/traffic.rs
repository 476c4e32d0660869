//! Consumers in all three isolation levels, which send new messages and duplicates until they are
//! stopped. A message is a number, and its work is a row in the table `work`.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use sqlx::{ConnectOptions, PgConnection};
use tokio::task::JoinHandle;

use super::{
    Database,
    consumer::{ISOLATION_LEVELS, code},
    eventually,
    scenario::attempt_on,
};

/// The table `work` has no unique key, so that a message which is processed twice shows.
pub(crate) const CREATE_WORK: &str = "create table work (number int, id uuid primary key
    default gen_random_uuid())";

/// The insert of a message, without its conflict clause.
pub(crate) type Claim = fn(u32) -> String;

/// The messages before this one are never sent, so they stay in their partition for the test's own
/// use.
const RESERVED: u32 = 3;

/// The most deliveries of one consumer.
const MAX_DELIVERIES: u32 = 200_000;

pub(crate) struct Traffic {
    log: Arc<Mutex<Log>>,
    consumers: Vec<JoinHandle<()>>,
}

#[derive(Default)]
pub(crate) struct Log {
    /// Messages 0 up to this one have been sent.
    sent: u32,
    pub(crate) acknowledged: BTreeSet<u32>,
    /// The SQLSTATEs that a consumer does not expect.
    pub(crate) errors: BTreeSet<String>,
    /// For each consumer.
    commits: [u32; 3],
    is_stopped: bool,
}

/// The insert into the table of `inboxd init`.
pub(crate) fn usual_claim(number: u32) -> String {
    format!("insert into inbox (message_id, topic) values (md5('{number}')::uuid, 'test')")
}

/// One statement that claims a message, and does its work if it is new.
pub(crate) fn delivery(claim: Claim, number: u32) -> String {
    format!(
        "with new as ({} on conflict do nothing returning 1)
         insert into work (number) select {number} from new",
        claim(number)
    )
}

/// Delivers messages one after the other, and returns how many were new.
pub(crate) async fn deliver_all(
    database: &Database,
    claim: Claim,
    numbers: impl IntoIterator<Item = u32>,
) -> Result<u64, String> {
    let statements = Vec::from_iter(numbers.into_iter().map(|number| delivery(claim, number)));
    let (mut session, mut new) = (database.connect().await, 0);
    for batch in statements.chunks(100) {
        new += attempt_on(&mut session, &batch.join(";")).await?;
    }
    Ok(new)
}

/// The messages whose work was done more than once.
pub(crate) async fn doubled(database: &Database) -> Vec<i32> {
    let query = "select array(select number from work group by number having count(*) > 1)";
    database.value(query).await
}

impl Traffic {
    /// Starts the consumers, and waits until they work. The first new message is `first`.
    pub(crate) async fn start(database: &Database, claim: Claim, first: u32) -> Self {
        let log = Arc::new(Mutex::new(Log {
            sent: first,
            ..Log::default()
        }));
        let start = |index| tokio::spawn(consume(database.clone(), claim, index, log.clone()));
        let consumers = (0..3).map(start).collect();
        let traffic = Self { log, consumers };
        traffic.flow().await;
        traffic
    }

    /// Waits until each consumer has committed some more deliveries, unless there are errors.
    pub(crate) async fn flow(&self) {
        let before = self.log.lock().unwrap().commits;
        eventually("deliveries", async || {
            let log = self.log.lock().unwrap();
            let has_flowed = (0..3).all(|index| log.commits[index] >= before[index] + 5);
            (has_flowed || !log.errors.is_empty()).then_some(())
        })
        .await;
    }

    pub(crate) async fn stop(self) -> Log {
        self.flow().await;
        self.log.lock().unwrap().is_stopped = true;
        for consumer in self.consumers {
            consumer.await.unwrap();
        }
        std::mem::take(&mut self.log.lock().unwrap())
    }

    /// Stops the consumers. They have had no error, and each message was processed once.
    pub(crate) async fn assert_processed_once(self, database: &Database) -> Log {
        let log = self.stop().await;
        assert_eq!(log.errors, BTreeSet::new());
        assert_eq!(doubled(database).await, [0; 0]);
        assert_eq!(log.lost(database).await, [0; 0]);
        log
    }
}

impl Log {
    /// The messages that were acknowledged, and whose work was never done.
    pub(crate) async fn lost(&self, database: &Database) -> Vec<u32> {
        let done: Vec<i32> = database
            .value("select array(select number from work)")
            .await;
        let done = BTreeSet::from_iter(done.into_iter().map(i32::unsigned_abs));
        self.acknowledged.difference(&done).copied().collect()
    }
}

async fn consume(database: Database, claim: Claim, index: usize, log: Arc<Mutex<Log>>) {
    let mut session: Option<PgConnection> = None;
    let mut random = StdRng::seed_from_u64(index as u64);
    for turn in 0..MAX_DELIVERIES {
        let number = {
            let mut log = log.lock().unwrap();
            if log.is_stopped {
                return;
            }
            log.sent += u32::from(turn % 3 == 0);
            match turn % 3 {
                // Another consumer may be processing the latest message.
                0 | 1 => log.sent - 1,
                _ => random.random_range(RESERVED..log.sent),
            }
        };
        let sql = format!(
            "set transaction isolation level {}; {}",
            ISOLATION_LEVELS[index],
            delivery(claim, number)
        );
        let result = match &mut session {
            Some(session) => attempt_on(session, &sql).await,
            None => match database.options.connect().await {
                Ok(new) => attempt_on(session.insert(new), &sql).await,
                Err(error) => Err(code(&error)),
            },
        };
        {
            let mut log = log.lock().unwrap();
            match result {
                Ok(_) => {
                    log.acknowledged.insert(number);
                    log.commits[index] += 1;
                }
                Err(code) if code == "40001" || code == "40P01" => {}
                Err(code) => drop(log.errors.insert(code)),
            }
        }
        // The machine has other tests to run.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}
