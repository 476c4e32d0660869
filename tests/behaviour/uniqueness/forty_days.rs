//! Forty days of maintenance beside consumers: inserts never fail or wait for it, and it removes
//! only what has expired.

use std::time::Duration;

use chrono::{TimeDelta, TimeZone, Utc};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

use crate::support::consumer::{Style, create_work, process};
use crate::support::inbox::{blockers, partitions};
use crate::support::{Database, Server, inboxd};

const RETENTION: TimeDelta = TimeDelta::days(7);
const REMOVAL_DELAY: TimeDelta = TimeDelta::hours(24);
const DAYS_AHEAD: TimeDelta = TimeDelta::days(7);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn maintenance_neither_disturbs_inserts_nor_removes_a_partition_too_early() {
    let server = Server::start(&[]);
    let start = Utc.with_ymd_and_hms(2028, 2, 10, 0, 0, 0).unwrap();
    server.clock.set(start);
    let database = server.database().await;
    inboxd(&database, &["init"])
        .clock(&server.clock)
        .run()
        .await
        .success();
    create_work(&database).await;
    let consumers = Database::at(&format!("{}&application_name=consumer", database.url));
    let background = [
        tokio::spawn(insert(consumers.clone())),
        tokio::spawn(watch(database.clone())),
    ]
    .map(AbortOnDropHandle::new);

    let mut before = partitions(&database).await;
    for half_day in 0..80 {
        let now = start + TimeDelta::hours(12 * half_day + 2);
        server.clock.set(now);
        run_beside_a_handler(&server, &database, &consumers).await;

        let after = partitions(&database).await;
        for (name, upper_bound) in before.iter().filter(|(name, _)| !after.contains_key(*name)) {
            let expired_for = server.clock.now() - RETENTION - *upper_bound;
            assert!(
                expired_for >= REMOVAL_DELAY,
                "{name} was removed {expired_for} after it had expired"
            );
        }
        let last = *after.values().max().unwrap();
        assert!(
            last >= now + DAYS_AHEAD,
            "on {now} the last partition ends on {last}"
        );
        before = after;
        assert!(
            background.iter().all(|task| !task.is_finished()),
            "see the panic above"
        );
    }
    let first = *before.values().min().unwrap();
    let expected = server.clock.now() - RETENTION - REMOVAL_DELAY - TimeDelta::days(1);
    assert!(
        first >= expected,
        "a day that ended on {first} was not removed"
    );
}

/// A statement that needs an exclusive lock on the inbox would wait for the handler's transaction,
/// and hold up all inserts.
async fn run_beside_a_handler(server: &Server, database: &Database, consumers: &Database) {
    let mut handler = consumers.connect().await;
    sqlx::raw_sql("begin").execute(&mut handler).await.unwrap();
    process(&mut handler, Style::Skip, &[Uuid::new_v4()])
        .await
        .unwrap();
    let run = tokio::spawn(inboxd(database, &["run"]).clock(&server.clock).run());
    let waiting = "select count(*) from pg_stat_activity
                   where wait_event_type = 'Lock' and application_name <> 'consumer'";
    for _ in 0..40 {
        if run.is_finished() || database.value::<i64>(waiting).await > 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // Time for `watch` to see what waits for the run.
    tokio::time::sleep(Duration::from_millis(30)).await;
    sqlx::raw_sql("commit").execute(&mut handler).await.unwrap();
    run.await.unwrap().success();
}

/// Inserts messages and panics when an insert fails.
async fn insert(database: Database) {
    let mut connection = database.connect().await;
    loop {
        let ids = [(); 5].map(|()| Uuid::new_v4());
        assert_eq!(
            process(&mut connection, Style::Batch, &ids)
                .await
                .unwrap()
                .len(),
            ids.len()
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Panics when a consumer waits for another session than a consumer's.
async fn watch(database: Database) {
    loop {
        let found = blockers(&database).await.unwrap();
        assert!(found.is_empty(), "an insert waits for {found:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
