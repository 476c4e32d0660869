//! Two replicas that are replaced in turn. Each hands its whole prefetch to the other, which raises
//! the delivery count of messages that no handler has seen.

use std::collections::BTreeSet;

use lapin::options::{BasicGetOptions, BasicRejectOptions};
use tokio::task::JoinHandle;

use super::*;

const RESTARTS: usize = 25;

/// A message that has been returned this often is dead-lettered.
const RETURNS_AT_LIMIT: usize = 15;

/// A consumer whose only handler is busy until the consumer is stopped.
struct Replica {
    proxy: Proxy,
    health: Health,
    stopping: CancellationToken,
    run: JoinHandle<()>,
}

impl Replica {
    /// Starts a replica, and publishes messages until it has taken one of them.
    async fn start(broker: &Rabbit, database: &Database, published: &mut usize) -> Self {
        let proxy = Proxy::start(node().port).await;
        let [queue, dead] = [QUEUE, DEAD_LETTERS].map(|name| broker.queue(name));
        let source = RabbitSource::new(uri(proxy.port), queue, dead);
        let consumer = consumer(&database.pool)
            .with_concurrency(1)
            .with_timeout(10 * PATIENCE);
        let health = consumer.health();
        let (is_busy, stopping) = (CancellationToken::new(), CancellationToken::new());

        let (busy, stop) = (is_busy.clone(), stopping.clone());
        let run = tokio::spawn(async move {
            let handler = async |transaction, delivery| {
                busy.cancel();
                stop.cancelled().await;
                work(transaction, delivery).await
            };
            let run = consumer.run(source, stop.cancelled(), handler);
            run.await.unwrap();
        });

        working(&health).await;
        eventually("a busy handler", async || {
            broker.publish(&[message(*published, "sound")]).await;
            *published += 1;
            is_busy.is_cancelled().then_some(())
        })
        .await;
        Self {
            proxy,
            health,
            stopping,
            run,
        }
    }

    /// Cuts the connection first, so that the consumer can hand nothing back.
    fn kill(self) {
        self.proxy.cut();
        self.run.abort();
    }

    async fn stop(self) {
        self.stopping.cancel();
        timeout(PATIENCE, self.run).await.unwrap().unwrap();
    }

    fn held(&self) -> usize {
        self.health.waiting().messages
    }
}

async fn count_dead_letters(broker: &Rabbit) -> usize {
    broker.declare(DEAD_LETTERS).await as usize
}

async fn take_dead_letter_ids(broker: &Rabbit) -> Vec<String> {
    let mut ids = Vec::new();
    loop {
        let queue = broker.queue(DEAD_LETTERS).into();
        let options = BasicGetOptions { no_ack: true };
        let Some(letter) = broker.channel.basic_get(queue, options).await.unwrap() else {
            return ids;
        };
        let headers = letter.delivery.properties.headers().as_ref().unwrap();
        if let Some(AMQPValue::LongString(id)) = headers.inner().get(ID_HEADER) {
            ids.push(id.to_string());
        }
    }
}

async fn processed_ids(database: &Database) -> Vec<String> {
    database.value("select array(select id from work)").await
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_hang_and_are_killed_in_turn_lose_no_message() {
    let (broker, database) = (start().await, prepared().await);
    let mut published = 0;
    let mut published_before_kill = Vec::new();
    let mut replica = Replica::start(&broker, &database, &mut published).await;
    for restart in 0..RESTARTS {
        published_before_kill.push(published);
        let next = Replica::start(&broker, &database, &mut published).await;
        std::mem::replace(&mut replica, next).kill();

        let at_limit = restart
            .checked_sub(RETURNS_AT_LIMIT)
            .map_or(0, |earlier| published_before_kill[earlier]);
        eventually("every message held or dead-lettered", async || {
            let dead = count_dead_letters(&broker).await;
            (dead >= at_limit && dead + replica.held() >= published).then_some(())
        })
        .await;
    }
    replica.kill();

    let mut found = BTreeSet::new();
    let all_found = eventually("every message processed or dead-lettered", async || {
        found.extend(take_dead_letter_ids(&broker).await);
        found.extend(processed_ids(&database).await);
        (found.len() == published).then_some(())
    });
    let run = consumer(&database.pool).run(broker.source().await, all_found, work);
    run.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_at_the_limit_is_dead_lettered_while_large_ones_fill_the_prefetch() {
    const PREFETCH_BYTES: usize = 100_000;

    let (broker, database) = (start().await, prepared().await);
    let take = async || {
        let get = async || {
            let queue = broker.queue(QUEUE).into();
            let taken = broker.channel.basic_get(queue, BasicGetOptions::default());
            taken.await.unwrap()
        };
        eventually("a message", get).await.delivery
    };
    let requeue = BasicRejectOptions { requeue: true };
    broker.publish(&[message("returned", "sound")]).await;
    for _ in 0..RETURNS_AT_LIMIT {
        take().await.reject(requeue).await.unwrap();
    }
    let returned = take().await;

    // The small message opens the broker's window, and one large message does not close it.
    let large = message("large", &"x".repeat(PREFETCH_BYTES));
    broker.publish(&[message("small", "sound"), large]).await;
    let consumer = consumer(&database.pool)
        .with_prefetch(10)
        .with_prefetch_bytes(PREFETCH_BYTES)
        .with_timeout(10 * PATIENCE);
    let (health, go_on) = (consumer.health(), CancellationToken::new());
    let script = async {
        let is_full = async || (health.waiting().messages == 2).then_some(());
        eventually("a full prefetch", is_full).await;
        returned.reject(requeue).await.unwrap();
        let is_stored = async || (count_dead_letters(&broker).await > 0).then_some(());
        eventually("a dead letter", is_stored).await;
        go_on.cancel();
        worked(&database, 2).await;
    };
    let handler = async |transaction, delivery| {
        go_on.cancelled().await;
        work(transaction, delivery).await
    };
    let source = broker.source().await;
    consumer.run(source, script, handler).await.unwrap();
    assert_eq!(take_dead_letter_ids(&broker).await, ["returned"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_replicas_that_are_stopped_in_turn_cause_no_dead_letter() {
    let (broker, database) = (start().await, prepared().await);
    let mut published = 0;
    let mut replica = Replica::start(&broker, &database, &mut published).await;
    // Each replica finishes one message, so this backlog outlasts all of them.
    let backlog = published..published + 2 * RESTARTS;
    published = backlog.end;
    broker.publish(&numbered(backlog, 1)).await;

    for _ in 0..RESTARTS {
        let next = Replica::start(&broker, &database, &mut published).await;
        std::mem::replace(&mut replica, next).stop().await;
        eventually("every message held or finished", async || {
            let processed = processed_ids(&database).await.len();
            let dead = count_dead_letters(&broker).await;
            (processed + dead + replica.held() >= published).then_some(())
        })
        .await;
    }
    replica.stop().await;
    assert_eq!(count_dead_letters(&broker).await, 0);

    let done = worked(&database, published);
    let run = consumer(&database.pool).run(broker.source().await, done, work);
    run.await.unwrap();
    assert_worked_once_in_order(&database, published).await;
}
