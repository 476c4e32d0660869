//! The shop's consumers. Each has its own rhythm, and repeats a delivery until it has committed.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, postgres::PgConnectOptions};
use tokio::{
    sync::{OwnedRwLockWriteGuard, RwLock},
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{
    billing::Billing,
    messages::Messages,
    support::{PATIENCE, eventually},
};

const BATCH_SIZE: usize = 200;
const SLOW_HANDLER: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
enum Kind {
    /// One message at a time, with the insert of the README.
    Steady,
    /// Many messages in one insert, now and then.
    Batch,
    /// Two slow handlers at a time, which update the same account.
    Slow,
    /// The library's consumer. Its turn is to publish a message.
    Billing,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Steady, Self::Batch, Self::Slow, Self::Billing];

    fn rest(self) -> Duration {
        match self {
            Self::Steady => Duration::from_millis(20),
            Self::Batch => Duration::from_secs(1),
            Self::Slow => Duration::from_millis(1_500),
            Self::Billing => Duration::from_millis(100),
        }
    }
}

pub(crate) struct Consumers {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

struct Shared {
    pooler: PgConnectOptions,
    messages: Arc<Messages>,
    billing: Billing,
    /// Each turn of a consumer holds this for reading, and a pause holds it for writing.
    working: Arc<RwLock<()>>,
    /// The number of completed turns of each kind.
    turns: Mutex<[u32; Kind::ALL.len()]>,
    errors: Mutex<Vec<String>>,
    stop: CancellationToken,
}

impl Consumers {
    pub(crate) async fn start(pooler: PgConnectOptions, messages: Arc<Messages>) -> Self {
        let shared = Arc::new(Shared {
            billing: Billing::start(pooler.clone()).await,
            pooler,
            messages,
            working: Arc::default(),
            turns: Mutex::default(),
            errors: Mutex::default(),
            stop: CancellationToken::new(),
        });
        let start = |kind| tokio::spawn(Arc::clone(&shared).consume(kind));
        let tasks = Kind::ALL.into_iter().map(start).collect();
        Self { shared, tasks }
    }

    /// Waits for the deliveries in progress. No other begins until the result is dropped.
    pub(crate) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.shared.working).write_owned().await
    }

    pub(crate) async fn deliver_two_slow_messages(&self, handler: Duration) {
        let sessions = &mut [None, None];
        self.shared.deliver_two_slowly(sessions, handler).await;
    }

    /// Waits until each consumer has completed another turn.
    pub(crate) async fn wait_for_progress(&self) {
        let before = *self.shared.turns.lock().unwrap();
        eventually("progress of every consumer", async || {
            let now = *self.shared.turns.lock().unwrap();
            let has_progressed = now.iter().zip(before).all(|(now, before)| *now > before);
            has_progressed.then_some(())
        })
        .await;
        self.shared.billing.wait_for_progress().await;
    }

    /// Returns the errors that the consumers in plain SQL have met since the last call.
    pub(crate) fn take_errors(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.errors.lock().unwrap())
    }

    /// Sends no more messages. The library's consumer still empties its queue.
    pub(crate) async fn stop(&mut self) {
        self.shared.stop.cancel();
        for task in self.tasks.drain(..) {
            task.await.unwrap();
        }
    }

    pub(crate) fn billing(&self) -> &Billing {
        &self.shared.billing
    }
}

impl Shared {
    async fn consume(self: Arc<Self>, kind: Kind) {
        let mut sessions = [None, None];
        while !self.stop.is_cancelled() {
            let working = self.working.read().await;
            match kind {
                Kind::Steady => self.deliver_some(&mut sessions[0], 1).await,
                Kind::Batch => self.deliver_some(&mut sessions[0], BATCH_SIZE).await,
                Kind::Slow => self.deliver_two_slowly(&mut sessions, SLOW_HANDLER).await,
                Kind::Billing => self.billing.publish(&self.messages.any()).await,
            }
            drop(working);

            self.turns.lock().unwrap()[kind as usize] += 1;
            sleep(kind.rest()).await;
        }
    }

    async fn deliver_some(&self, session: &mut Option<PgConnection>, count: usize) {
        let ids: Vec<String> = (0..count).map(|_| self.messages.any()).collect();
        self.deliver(session, &ids, None).await;
    }

    async fn deliver_two_slowly(
        &self,
        [first, second]: &mut [Option<PgConnection>; 2],
        handler: Duration,
    ) {
        let one = [self.messages.fresh()];
        let other = [self.messages.fresh()];
        tokio::join!(
            self.deliver(first, &one, Some(handler)),
            self.deliver(second, &other, Some(handler)),
        );
    }

    /// Repeats a transaction until it has committed, as a broker would.
    async fn deliver(
        &self,
        session: &mut Option<PgConnection>,
        ids: &[String],
        slow_handler: Option<Duration>,
    ) {
        let start = Instant::now();
        while let Err(error) = self.process(session, ids, slow_handler).await {
            assert!(start.elapsed() < 3 * PATIENCE, "{error}");
            self.errors.lock().unwrap().push(error.to_string());
            *session = None;
            sleep(RETRY_DELAY).await;
        }
    }

    /// Sends no prepared statements, which pgbouncer 1.18 cannot pass on in transaction mode.
    async fn process(
        &self,
        session: &mut Option<PgConnection>,
        ids: &[String],
        slow_handler: Option<Duration>,
    ) -> sqlx::Result<()> {
        let session = match session {
            Some(session) => session,
            None => session.insert(self.pooler.connect().await?),
        };
        let claim_and_work = format!(
            "begin;
             with new as (
                 insert into processed_events (event_id) values ('{}')
                 on conflict do nothing returning event_id)
             insert into work select event_id from new",
            ids.join("'), ('")
        );
        execute(session, &claim_and_work).await?;

        if let Some(duration) = slow_handler {
            execute(session, "update account set balance = balance + 1").await?;
            sleep(duration).await;
        }
        execute(session, "commit").await
    }
}

async fn execute(session: &mut PgConnection, sql: &str) -> sqlx::Result<()> {
    let statement = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
    statement.execute(session).await?;
    Ok(())
}
