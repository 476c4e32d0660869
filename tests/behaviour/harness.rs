//! The support's own promises that other tests would not notice to be broken.

use std::process::Command;
use std::time::{Duration, Instant};

use chrono::{DateTime, TimeDelta, TimeZone, Utc};
use sqlx::Connection;

use crate::support::{
    Database, PATIENCE, Proxy, Server, database,
    inbox::blockers,
    scenario::{Scenario, attempt, commit, insert},
};

#[tokio::test]
async fn a_server_and_other_processes_follow_a_stepped_clock_and_timeouts_do_not() {
    let server = Server::start(&[]);
    let database = server.database().await;
    database.execute("create table held ()").await;
    for year in [2040, 2020] {
        let instant = Utc.with_ymd_and_hms(year, 2, 29, 12, 0, 0).unwrap();
        server.clock.set(instant);
        let shown: DateTime<Utc> = database.value("select clock_timestamp()").await;
        assert!(
            shown >= instant && shown - instant < TimeDelta::seconds(10),
            "{shown}"
        );
        let date = Command::new("date")
            .args(["-u", "+%F"])
            .envs(server.clock.environment())
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&date.stdout).trim(),
            format!("{year}-02-29")
        );

        let mut holder = database.connect().await;
        let mut holding = holder.begin().await.unwrap();
        sqlx::query("lock table held")
            .execute(&mut *holding)
            .await
            .unwrap();
        let mut waiter = database.connect().await;
        sqlx::query("set lock_timeout = '300ms'")
            .execute(&mut waiter)
            .await
            .unwrap();
        let start = Instant::now();
        sqlx::query("table held")
            .execute(&mut waiter)
            .await
            .unwrap_err();
        let waited = start.elapsed();
        assert!(
            (Duration::from_millis(250)..PATIENCE).contains(&waited),
            "{waited:?}"
        );
    }
}

#[tokio::test]
async fn a_server_is_gone_once_it_is_dropped() {
    let server = Server::start(&[]);
    let (port, folder) = (server.port, server.folder.clone());
    drop(server);
    assert!(!folder.exists() && std::net::TcpStream::connect(("127.0.0.1", port)).is_err());
}

#[tokio::test]
async fn each_test_has_an_empty_database_of_its_own() {
    for _ in 0..2 {
        let database = database().await;
        database.execute("create table only_here ()").await;
    }
}

#[tokio::test]
async fn a_proxy_forwards_until_it_cuts() {
    let server = Server::start(&[]);
    let proxy = Proxy::start(server.port).await;
    let database = Database::on_port(proxy.port, "postgres");
    let mut connection = database.connect().await;
    connection.ping().await.unwrap();
    proxy.cut();
    connection.ping().await.unwrap_err();
    proxy.restore();
    database.connect().await.ping().await.unwrap();
}

#[tokio::test]
async fn a_statement_is_found_as_a_blocker_only_while_a_consumer_waits_for_it() {
    let scenario = Scenario::inbox().await;
    let consumer = Database::at(&format!("{}&application_name=consumer", scenario.admin.url));
    // The guard locks a message with one key, and its sequence with two.
    let (message, sequence) = (
        "select pg_advisory_xact_lock(1)",
        "select pg_advisory_xact_lock(1, 1)",
    );
    let insert = format!("{message}; {sequence}; {}", insert(1));

    for (lock, is_found) in [
        ("lock inbox in share mode", true),
        ("lock inbox in access exclusive mode", true),
        (sequence, true),
        ("lock inbox in share mode -- test_insert:", true),
        (&format!("{message} -- test_insert:"), true),
        (&format!("{sequence} -- test_insert:"), false),
    ] {
        let holder = scenario.open_transaction(lock).await;
        assert!(blockers(&scenario.admin).await.unwrap().is_empty());

        let find_and_release = async {
            scenario
                .wait_for("select from pg_locks where not granted")
                .await;
            let found = blockers(&scenario.admin).await.unwrap();
            commit(holder).await;
            found
        };
        let (inserted, found) = tokio::join!(attempt(&consumer, &insert), find_and_release);
        inserted.unwrap();
        assert_eq!(found.len(), usize::from(is_found), "{lock}: {found:?}");
        assert!(found.iter().all(|it| it.contains(lock)), "{found:?}");
    }
}
