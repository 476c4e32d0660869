//! A benchmark, not a test: a replay through `run_batches` with the replay lookup, beside the same
//! replay on an ordinary table. `throughput.rs` says how to run it.

use std::{
    iter,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use inboxd::consumer::MessageId;
use uuid::Uuid;

use super::{
    throughput::{BATCH, CONCURRENCY, ROUNDS, print},
    *,
};
use crate::support::scenario::Scenario;

const REPLAYED_DAYS_AGO: [usize; 2] = [1, 3];
const ROWS_OF_REPLAYED_DAY: usize = 100_000;
const ROWS_OF_OTHER_DAY: usize = 10_000;

/// The messages at the start of a replay. They include the first batches, which are not looked up.
const START: usize = 10_000;

/// Each run of [`BATCH`] replayed messages is followed by `new_per_run` new ones.
pub(super) async fn compare(broker: impl Broker, new_per_run: usize) {
    println!("\nreplays: median and range of {ROUNDS} rounds");
    println!("{new_per_run} new messages follow every {BATCH} replayed ones");
    for retention_days in [7, 90] {
        let scenario = fill_tables(retention_days).await;
        for days_ago in REPLAYED_DAYS_AGO {
            let name = format!("retention of {retention_days} days, {days_ago} days ago");
            let rounds = measure(&broker, &scenario, days_ago, new_per_run).await;
            let show = |what: &str, digits, figure: fn(Round) -> f64| {
                print(&format!("{name}: {what}"), digits, rounds.map(figure));
            };
            show("ordinary table", 0, |round| round.ordinary.whole);
            show("inbox / ordinary", 2, |round| {
                round.inbox.whole / round.ordinary.whole
            });
            show("the same after the start", 2, |round| {
                round.inbox.after_start / round.ordinary.after_start
            });
            show("dead rows (%)", 1, |round| round.dead_percent);
        }
    }
}

/// An inbox with rows in each partition up to today's, and the table `ordinary` with the same rows.
async fn fill_tables(retention_days: usize) -> Scenario {
    let server = Server::start(&[("fsync", "on"), ("shared_buffers", "512MB")]);
    let scenario = Scenario::on(server).await;
    scenario
        .ok(&["init", &format!("--retention={retention_days}d")])
        .await;
    for days_ago in (0..=retention_days).rev() {
        scenario.live_days(1).await;
        let is_replayed = REPLAYED_DAYS_AGO.contains(&days_ago);
        let rows = if is_replayed {
            ROWS_OF_REPLAYED_DAY
        } else {
            ROWS_OF_OTHER_DAY
        };
        for first in (0..rows).step_by(Inbox::MAX_BATCH) {
            let insert = format!(
                "insert into inbox (message_id, topic) select {}, 'orders'
                 from generate_series({first}, {first} + {} - 1) as number",
                id_sql(days_ago),
                Inbox::MAX_BATCH
            );
            scenario.app.execute(&insert).await;
        }
    }
    let copy = "create table ordinary (message_id uuid primary key, topic text not null);
        insert into ordinary select message_id, topic from inbox order by inbox_day, ctid";
    scenario.app.execute(copy).await;
    scenario.admin.execute("vacuum analyze").await;
    scenario.admin.execute("checkpoint").await;
    scenario
}

fn id_sql(days_ago: usize) -> String {
    format!("md5('{days_ago}:' || number)::uuid")
}

#[derive(Clone, Copy, Default)]
struct Round {
    ordinary: Rates,
    inbox: Rates,
    dead_percent: f64,
}

/// Messages per second.
#[derive(Clone, Copy, Default)]
struct Rates {
    whole: f64,
    after_start: f64,
}

async fn measure(
    broker: &impl Broker,
    scenario: &Scenario,
    days_ago: usize,
    new_per_run: usize,
) -> [Round; ROUNDS] {
    let database = &scenario.app;
    let ids = format!(
        "select array_agg({}) from generate_series(0, {ROWS_OF_REPLAYED_DAY} - 1) as number",
        id_sql(days_ago)
    );
    let mut ids: Vec<Uuid> = database.value(&ids).await;
    // Each dead row belongs to a duplicate that has moved to today's partition.
    let count_today =
        "select count(*) from inbox where inbox_day = (now() at time zone 'UTC')::date";

    let mut rounds = [Round::default(); ROUNDS];
    for (number, round) in rounds.iter_mut().enumerate() {
        let mut sent = Vec::new();
        for run in ids.chunks(BATCH) {
            sent.extend_from_slice(run);
            sent.extend(iter::repeat_with(Uuid::new_v4).take(new_per_run));
        }
        let new_rows = (sent.len() - ids.len()) as i64;

        let rows_before: i64 = database.value(count_today).await;
        for is_inbox in [number % 2 == 0, number % 2 == 1] {
            if is_inbox {
                let inbox = inbox("inbox").with_replay_lookup();
                round.inbox = replay(broker, database, inbox, &sent).await;
            } else {
                round.ordinary = replay(broker, database, inbox("ordinary"), &sent).await;
            }
        }
        let moved = database.value::<i64>(count_today).await - rows_before - new_rows;
        round.dead_percent = 100.0 * moved as f64 / ids.len() as f64;
        // The next round begins with messages that have not moved yet.
        ids.rotate_left(ROWS_OF_REPLAYED_DAY / ROUNDS);
    }
    rounds
}

/// Publishes the messages, and measures the rate at which the consumer receives them.
async fn replay(broker: &impl Broker, database: &Database, inbox: Inbox, ids: &[Uuid]) -> Rates {
    for ids in ids.chunks(1_000) {
        let messages: Vec<_> = ids.iter().map(|id| message(id, "sound")).collect();
        broker.publish(&messages).await;
    }

    let (arrivals, has_all) = (Arc::new(Mutex::new(Vec::new())), CancellationToken::new());
    let id_source = IdSource::custom({
        let (arrivals, has_all, count) = (Arc::clone(&arrivals), has_all.clone(), ids.len());
        move |delivery| {
            let mut arrivals = arrivals.lock().unwrap();
            arrivals.push(Instant::now());
            if arrivals.len() == count {
                has_all.cancel();
            }
            MessageId::new(delivery.header("event-id")?).ok()
        }
    });
    let is_done = async {
        has_all.cancelled().await;
        broker.drained().await;
    };
    let consumer = Consumer::new("billing", inbox, database.pool.clone(), id_source)
        .with_concurrency(CONCURRENCY)
        .with_batches(BATCH, Duration::from_millis(10));
    let processed = AtomicUsize::new(0);
    let handler = async |_, batch: Vec<Delivery>| {
        processed.fetch_add(batch.len(), Ordering::Relaxed);
        anyhow::Ok(())
    };
    let run = consumer.run_batches(broker.source().await, is_done, handler);
    timeout(PATIENCE, run).await.unwrap().unwrap();
    assert_eq!(processed.into_inner(), ids.len() - ROWS_OF_REPLAYED_DAY);

    let arrivals = arrivals.lock().unwrap();
    let rate =
        |times: &[Instant]| times.len() as f64 / (times[times.len() - 1] - times[0]).as_secs_f64();
    Rates {
        whole: rate(&arrivals),
        after_start: rate(&arrivals[START..]),
    }
}
