//! Every message is processed once, however its deliveries fall around midnight and the closing of a day.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chrono::{DateTime, TimeDelta, TimeZone, Utc};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use sqlx::{Connection, PgConnection};
use tokio::task::JoinSet;
use uuid::Uuid;

use crate::support::consumer::{Style, code, create_work, process};
use crate::support::{Database, Server, eventually, inboxd};

const MESSAGES: usize = 3_000;
const CONSUMERS: u64 = 8;
/// Handlers that stay open over midnight and over the closing of the day.
const LONG_HANDLERS: usize = 20;

type Queue = Arc<Mutex<VecDeque<Uuid>>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_delivered_three_times_across_midnight_are_processed_once() {
    let seed = rand::random();
    eprintln!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let server = Server::start(&[]);
    let new_year = Utc.with_ymd_and_hms(2028, 1, 1, 0, 0, 0).unwrap();
    server.clock.set(new_year - TimeDelta::hours(12));
    let database = server.database().await;
    inboxd(&database, &["init"])
        .clock(&server.clock)
        .run()
        .await
        .success();
    create_work(&database).await;

    let ids: Vec<Uuid> = (0..MESSAGES)
        .map(|_| Uuid::from_u128(random.random()))
        .collect();
    let mut deliveries = ids.repeat(3);
    deliveries.shuffle(&mut random);
    let mut parts = deliveries
        .chunks(deliveries.len() / 4)
        .map(<[Uuid]>::to_vec);
    for midnight in [new_year, new_year + TimeDelta::days(1)] {
        // Two more copies of what the long handlers work on: one while they do, and one afterwards.
        let long: Vec<Uuid> = (0..LONG_HANDLERS)
            .map(|_| Uuid::from_u128(random.random()))
            .collect();
        let mut with_copies = || {
            let mut part = [parts.next().unwrap(), long.clone()].concat();
            part.shuffle(&mut random);
            Queue::new(Mutex::new(part.into()))
        };
        night(&server, &database, midnight, &long, with_copies(), seed).await;
        join(consume(&database, &with_copies(), seed)).await;
    }

    let count = i64::try_from(MESSAGES + 2 * LONG_HANDLERS).unwrap();
    let worked = "select count(*) || ' of ' || count(distinct message_id) from work";
    assert_eq!(
        database.value::<String>(worked).await,
        format!("{count} of {count}")
    );
    let rows =
        "select count(*) from inbox where message_id <> 'ffffffff-ffff-ffff-ffff-ffffffffffff'";
    assert_eq!(database.value::<i64>(rows).await, count);
}

/// Consumers work through the queue while midnight passes and, an hour later, a run closes the day.
async fn night(
    server: &Server,
    database: &Database,
    midnight: DateTime<Utc>,
    long: &[Uuid],
    queue: Queue,
    seed: u64,
) {
    server.clock.set(midnight - TimeDelta::seconds(30));
    let mut handlers = Vec::new();
    for id in long {
        let mut handler = database.connect().await;
        sqlx::raw_sql("begin").execute(&mut handler).await.unwrap();
        assert_eq!(
            process(&mut handler, Style::Skip, &[*id]).await.unwrap(),
            [*id]
        );
        handlers.push((*id, handler));
    }

    let deliveries = queue.lock().unwrap().len();
    let consumers = consume(database, &queue, seed);
    let remaining = async |part: usize| {
        let reached = async || (queue.lock().unwrap().len() <= part).then_some(());
        eventually("consumers to progress", reached).await;
    };
    remaining(deliveries * 3 / 4).await;
    server.clock.set(midnight - TimeDelta::milliseconds(200));
    eventually("midnight", async || {
        (server.clock.now() > midnight).then_some(())
    })
    .await;
    remaining(deliveries / 2).await;

    server.clock.set(midnight + TimeDelta::minutes(65));
    let guard = "select prosrc from pg_proc, pg_trigger where pg_proc.oid = tgfoid and tgrelid = 'inbox'::regclass";
    let before: String = database.value(guard).await;
    let run = tokio::spawn(inboxd(database, &["run"]).clock(&server.clock).run());
    let closed = async || (database.value::<String>(guard).await != before).then_some(());
    eventually("the run to close the day", closed).await;
    // A run that does not wait for the open handlers ends in this time.
    let mut run = run;
    let ended = tokio::time::timeout(Duration::from_secs(1), &mut run).await;
    end(handlers, &queue).await;
    let output = match ended {
        Ok(output) => output,
        Err(_) => run.await,
    };
    output.unwrap().success();
    join(consumers).await;
}

/// Half of the long handlers commit. The others roll back or lose their session, and their messages come again.
async fn end(handlers: Vec<(Uuid, PgConnection)>, queue: &Queue) {
    for (number, (id, mut handler)) in handlers.into_iter().enumerate() {
        if number % 2 == 0 {
            sqlx::raw_sql("commit").execute(&mut handler).await.unwrap();
        } else {
            let end = ["rollback", "select pg_terminate_backend(pg_backend_pid())"][number / 2 % 2];
            let _ = sqlx::raw_sql(end).execute(&mut handler).await;
            queue.lock().unwrap().push_back(id);
        }
    }
}

async fn join(mut consumers: JoinSet<()>) {
    while let Some(result) = consumers.join_next().await {
        result.unwrap();
    }
}

/// Starts consumers that end once the queue is empty.
fn consume(database: &Database, queue: &Queue, seed: u64) -> JoinSet<()> {
    let consumer = |number| {
        consumer(
            database.clone(),
            queue.clone(),
            StdRng::seed_from_u64(seed + number),
        )
    };
    (0..CONSUMERS).map(consumer).collect()
}

async fn consumer(database: Database, queue: Queue, mut random: StdRng) {
    let mut connection = database.connect().await;
    loop {
        let style = *[Style::Skip, Style::Catch, Style::Batch]
            .choose(&mut random)
            .unwrap();
        let ids: Vec<Uuid> = {
            let mut queue = queue.lock().unwrap();
            let count = if style == Style::Batch { 20 } else { 1 };
            (0..count).map_while(|_| queue.pop_front()).collect()
        };
        if ids.is_empty() {
            return;
        }
        match deliver(&mut connection, style, &ids, &mut random).await {
            Ok(true) => continue,
            Ok(false) => {}
            // Another transaction is processing the message, or two collided.
            Err(error) if ["55P03", "40P01"].contains(&code(&error).as_str()) => {}
            Err(error) if code(&error) == "57P01" => connection = database.connect().await,
            Err(error) => panic!("{error}"),
        }
        queue.lock().unwrap().extend(ids);
    }
}

/// Processes messages in a transaction. Returns whether it was committed.
async fn deliver(
    connection: &mut PgConnection,
    style: Style,
    ids: &[Uuid],
    random: &mut StdRng,
) -> sqlx::Result<bool> {
    let mut transaction = connection.begin().await?;
    sqlx::raw_sql("set local lock_timeout = '100ms'")
        .execute(&mut *transaction)
        .await?;
    if random.random_ratio(1, 20) {
        let mut savepoint = transaction.begin().await?;
        process(&mut savepoint, style, ids).await?;
        savepoint.rollback().await?;
    }
    process(&mut transaction, style, ids).await?;
    match random.random_range(0..40) {
        0 | 1 => {
            transaction.rollback().await?;
            return Ok(false);
        }
        2 => {
            let terminate = sqlx::raw_sql("select pg_terminate_backend(pg_backend_pid())");
            terminate.execute(&mut *transaction).await?;
        }
        3 | 4 => tokio::time::sleep(Duration::from_millis(20)).await,
        _ => {}
    }
    transaction.commit().await?;
    Ok(true)
}
