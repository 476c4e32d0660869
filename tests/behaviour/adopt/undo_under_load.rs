//! Seven days of rows go back into one table, while consumers insert and a worker updates.
//!
//! With 2 million rows:
//!
//! ```sh
//! INBOXD_TEST_ROWS=2000000 cargo test --test behaviour undo_under_load -- \
//!     --include-ignored --nocapture
//! ```

use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::support::{
    Database, Server,
    scenario::attempt_on,
    traffic::{CREATE_WORK, Traffic, usual_claim},
};

/// The beginnings of the lines with which the undo announces its steps.
const STEPS: [&str; 5] = [
    "send all new rows",
    "move the rows",
    "drop the empty partition",
    "move the rows",
    "make public.inbox",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rows_go_back_into_the_adopted_table_under_load() {
    undo_under_load("--retention=30d", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rows_go_back_under_load_after_the_adopted_table_has_expired() {
    undo_under_load("--retention=7d", 3).await;
}

async fn undo_under_load(retention: &str, empty_days: i64) {
    let rows: u32 = std::env::var("INBOXD_TEST_ROWS").map_or(7_000, |rows| rows.parse().unwrap());
    let settings = [
        ("max_locks_per_transaction", "512"),
        ("max_wal_size", "8GB"),
    ];
    let scenario = Scenario::on(Server::start(&settings)).await;
    let app = &scenario.app;
    app.execute(&format!(
        "{TABLE}; create index on inbox (done_at); {CREATE_WORK}"
    ))
    .await;
    let before = scenario.admin.schema(&["--table=inbox"]).await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            retention,
            "--removal-delay=0s",
        ])
        .await;
    scenario.live_days(empty_days).await;
    for day_number in 0..7 {
        let (first, end) = (rows / 7 * day_number, rows / 7 * (day_number + 1));
        for start in (first..end).step_by(20_000) {
            let numbers = format!(
                "generate_series({start}, {}) as n",
                end.min(start + 20_000) - 1
            );
            app.execute(&format!(
                "insert into inbox (message_id, topic)
                 select md5(n::text)::uuid, '0' from {numbers};
                 insert into work (number) select n from {numbers}"
            ))
            .await;
        }
        scenario.live_days(1).await;
    }
    assert_eq!(scenario.exists("inbox_adopted").await, empty_days == 0);

    let (rows, stop) = (rows / 7 * 7, CancellationToken::new());
    // A longer wait fails the test. benches/undo measures the waits, on a quiet machine.
    app.execute("alter role app set lock_timeout = '1s'").await;
    let traffic = Traffic::start(app, usual_claim, rows).await;
    let worker = tokio::spawn(work(app.clone(), rows, stop.clone()));
    for step in STEPS {
        undo_until(&scenario, Some(step)).await;
        traffic.flow().await;
    }
    undo_until(&scenario, None).await;
    assert_eq!(scenario.admin.schema(&["--table=inbox"]).await, before);
    let left = scenario.admin.schema(&["--schema=inboxd_partitions"]).await;
    assert_eq!(left.matches("CREATE").count(), 1, "{left}");
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    stop.cancel();
    let updates = worker.await.unwrap();
    traffic.assert_processed_once(app).await;

    let counts = "select count(*) = count(distinct message_id)
        and count(*) = (select count(*) from work) from inbox";
    assert!(app.value::<bool>(counts).await);
    let applied = "select sum(topic::int) from inbox where topic <> 'test'";
    assert_eq!(app.value::<i64>(applied).await, updates);
}

/// Runs the undo to its end, or kills it shortly after it has begun a step.
async fn undo_until(scenario: &Scenario, step: Option<&str>) {
    let mut program = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--undo"])
        .start();
    let mut random = StdRng::seed_from_u64(step.map_or(0, str::len) as u64);
    let start = Instant::now();
    while program.process.try_wait().unwrap().is_none() {
        assert!(
            start.elapsed() < Duration::from_secs(3_600),
            "{}",
            program.log()
        );
        let has_begun = step.is_some_and(|step| program.log().contains(&format!("inboxd: {step}")));
        tokio::time::sleep(Duration::from_millis(random.random_range(0..40))).await;
        if has_begun {
            let _ = program.process.kill().await;
        }
    }
    let (code, log) = (program.ended().await.code(), program.log());
    eprintln!("{:.1?}, ended with {code:?}:\n{log}", start.elapsed());
    assert!(matches!(code, None | Some(0)), "{log}");
}

/// Counts up the topic of random stored messages. Returns the number of updates that succeeded.
async fn work(database: Database, rows: u32, stop: CancellationToken) -> i64 {
    let (mut session, mut updates) = (database.connect().await, 0);
    let mut random = StdRng::seed_from_u64(0);
    for _ in (0..1_000_000).take_while(|_| !stop.is_cancelled()) {
        let number = random.random_range(0..rows);
        let update = format!(
            "update inbox set topic = topic::int + 1 where message_id = md5('{number}')::uuid"
        );
        match attempt_on(&mut session, &update).await {
            Ok(1) => updates += 1,
            other => assert_eq!(other, Err("40001".into())),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    updates
}
