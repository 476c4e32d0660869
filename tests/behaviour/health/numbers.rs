//! The counts of messages, duplicates, dead rows and vacuums are true, or say why they are unknown.

use crate::support::{
    Database, Server, Service, eventually,
    scenario::{Scenario, attempt, insert},
};

async fn metric(service: &Service, name: &str) -> i64 {
    let text = service.send("GET", "/metrics").await.text().await.unwrap();
    let line = text
        .lines()
        .find(|line| line.starts_with(&format!("inboxd_{name}{{")));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

/// A session reports its counters when it ends.
async fn send(scenario: &Scenario, numbers: std::ops::Range<u32>, end: &str) {
    let inserts = Vec::from_iter(numbers.map(insert)).join(";");
    let sender = Database::at(&format!("{}_sender", scenario.app.url));
    attempt(&sender, &format!("begin; {inserts}; {end}"))
        .await
        .unwrap();
    scenario
        .wait_for(
            "select where not exists (
               select from pg_stat_activity where application_name = 'app_sender')",
        )
        .await;
    scenario.admin.wait_for_statistics().await;
}

#[tokio::test]
async fn only_committed_messages_and_real_duplicates_are_counted() {
    let scenario = Scenario::on(Server::start(&[("autovacuum", "off")])).await;
    scenario.ok(&["init"]).await;
    send(&scenario, 0..20, "commit").await;
    scenario.live_days(1).await;
    let service = scenario.serve().await;
    let counts = async || {
        service
            .status_after("/observed_at", scenario.server.clock.now())
            .await;
        (
            metric(&service, "messages_total").await,
            metric(&service, "duplicates_total").await,
        )
    };

    // A check in the middle of a session's report would see a part of it.
    service.signal("STOP");
    scenario.admin.dump(&[]).await;
    scenario.run().await;
    scenario.ok(&["status"]).await;
    send(&scenario, 100..140, "rollback").await;
    service.signal("CONT");
    assert_eq!(
        counts().await,
        (0, 0),
        "a dump, our own tests and rollbacks"
    );

    service.signal("STOP");
    send(&scenario, 200..230, "commit").await;
    send(&scenario, 200..205, "commit").await;
    send(&scenario, 10..17, "commit").await;
    service.signal("CONT");
    assert_eq!(counts().await, (30, 5 + 7));

    assert!(metric(&service, "dead_rows").await >= 40 + 7);
    assert_eq!(metric(&service, "vacuums").await, 0);
    scenario.admin.execute("vacuum inbox_2027_03_02").await;
    eventually("a vacuum", async || {
        (metric(&service, "vacuums").await == 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn between_runs_the_observer_only_reads() {
    let scenario = Scenario::on(Server::start(&[("autovacuum", "off")])).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    let service = scenario.serve().await;
    let next_transaction = async || -> String {
        for _ in 0..3 {
            service
                .status_after("/observed_at", scenario.server.clock.now())
                .await;
        }
        scenario
            .admin
            .value("select pg_snapshot_xmax(pg_current_snapshot())::text")
            .await
    };
    assert_eq!(next_transaction().await, next_transaction().await);
}

#[tokio::test]
async fn a_number_that_cannot_be_known_says_why() {
    for (track_counts, field, reason) in [
        ("on", "duplicates_per_minute", "UUIDv7"),
        ("off", "new_per_minute", "track_counts"),
    ] {
        let scenario = Scenario::on(Server::start(&[("track_counts", track_counts)])).await;
        scenario.ok(&["init", "--partition-by=message_id"]).await;
        let inbox = &scenario.serve().await.status().await.unwrap()["inboxes"][0];
        assert!(inbox[field].is_null(), "{inbox}");
        assert!(
            inbox["unknown"][field].as_str().unwrap().contains(reason),
            "{inbox}"
        );
    }
}
