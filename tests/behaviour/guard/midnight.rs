//! Every message is processed once, however its deliveries fall around midnight and the closing of
//! a partition.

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

use crate::support::consumer::{ISOLATION_LEVELS, Style, code, create_work, process};
use crate::support::{Database, Server, eventually, inboxd, seed};

const MESSAGES: usize = 3_000;
const CONSUMERS: u64 = 8;
/// Handlers that stay open over midnight and over the closing of the partition.
const LONG_HANDLERS: usize = 20;

const NIGHTS: usize = 4;

const TABLE: &str = "create table inbox (topic text, message_id text, visits int default 0,
                     primary key (topic, message_id))";

type Queue = Arc<Mutex<VecDeque<Uuid>>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_delivered_three_times_across_midnight_are_processed_once() {
    let seed = seed();
    let mut random = StdRng::seed_from_u64(seed);
    let server = Server::start(&[]);
    let new_year = Utc.with_ymd_and_hms(2028, 1, 1, 0, 0, 0).unwrap();
    server.clock.set(new_year - TimeDelta::hours(36));
    let database = server.database().await;
    database.execute(TABLE).await;
    // An empty table would take no rows after its adoption.
    database
        .execute("insert into inbox values ('seed', 'seed')")
        .await;
    inboxd(
        &database,
        &[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--ahead=12",
            "--retention=30d",
        ],
    )
    .clock(&server.clock)
    .run()
    .await
    .success();
    database.execute("delete from inbox").await;
    inboxd(&database, &["init", "--ahead=2"])
        .clock(&server.clock)
        .run()
        .await
        .success();
    let worker = tokio::spawn(update_rows(database.clone()));
    create_work(&database).await;

    let ids: Vec<Uuid> = (0..MESSAGES)
        .map(|_| Uuid::from_u128(random.random()))
        .collect();
    let mut deliveries = ids.repeat(3);
    deliveries.shuffle(&mut random);
    let mut parts = deliveries
        .chunks(deliveries.len() / NIGHTS / 2)
        .map(<[Uuid]>::to_vec);
    // The first night closes the adopted table, and the last one comes after days without a run.
    let days: [i64; NIGHTS] = [0, 1, 2, 6];
    for midnight in days.map(|days| new_year + TimeDelta::days(days)) {
        // Two more copies of what the long handlers work on: one while they do, and one afterwards.
        let long: Vec<Uuid> = (0..LONG_HANDLERS)
            .map(|_| Uuid::from_u128(random.random()))
            .collect();
        let mut with_copies = || {
            let mut part = [parts.next().unwrap(), long[1..].to_vec()].concat();
            part.shuffle(&mut random);
            Queue::new(Mutex::new(part.into()))
        };
        night(&server, &database, midnight, &long, with_copies(), seed).await;
        join(consume(&database, &with_copies(), seed)).await;
    }

    assert!(!worker.is_finished());
    worker.abort();
    let count = i64::try_from(MESSAGES + NIGHTS * LONG_HANDLERS).unwrap();
    let worked = "select count(*) || ' of ' || count(distinct message_id) from work";
    assert_eq!(
        database.value::<String>(worked).await,
        format!("{count} of {count}")
    );
    let rows = "select count(*) from inbox";
    assert_eq!(database.value::<i64>(rows).await, count);
}

/// Consumers work through the queue while midnight passes and a run closes the partition.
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

    // Its snapshot is older than the commit of the first long handler.
    let mut late = database.connect().await;
    sqlx::raw_sql("begin isolation level repeatable read; select")
        .execute(&mut late)
        .await
        .unwrap();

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

    server.clock.set(midnight + TimeDelta::minutes(2));
    let guard = "select pg_get_function_sqlbody('inbox_day'::regproc)";
    let before: String = database.value(guard).await;
    let mut run = tokio::spawn(inboxd(database, &["run"]).clock(&server.clock).run());
    let closed = async || (database.value::<String>(guard).await != before).then_some(());
    eventually("the run to close the day", closed).await;
    // A run that does not wait for the open handlers ends in this time.
    let ended = tokio::time::timeout(Duration::from_secs(1), &mut run).await;
    end(handlers, &queue).await;
    let result = process(&mut late, Style::Skip, &long[..1]).await;
    sqlx::raw_sql(if result.is_ok() { "commit" } else { "rollback" })
        .execute(&mut late)
        .await
        .unwrap();
    let output = match ended {
        Ok(output) => output,
        Err(_) => run.await,
    };
    output.unwrap().success();
    join(consumers).await;
}

/// Half of the long handlers commit. The others roll back or lose their session, and their messages
/// come again.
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

/// A worker that updates rows while duplicates move them.
async fn update_rows(database: Database) {
    let update = "update inbox set visits = visits + 1 where message_id = (
                      select message_id from inbox order by random() limit 1) and topic = 'orders'";
    loop {
        if let Err(error) = sqlx::raw_sql(update).execute(&database.pool).await {
            assert!(
                ["40001", "40P01"].contains(&code(&error).as_str()),
                "{error}"
            );
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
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
        let style = *Style::ALL.choose(&mut random).unwrap();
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
            Err(error) if ["55P03", "40P01", "40001"].contains(&code(&error).as_str()) => {}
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
    let isolation = ISOLATION_LEVELS.choose(random).unwrap();
    let begin = format!(
        "set transaction isolation level {isolation}; set local lock_timeout = '100ms'; select"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(begin))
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
