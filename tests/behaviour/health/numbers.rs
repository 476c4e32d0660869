//! The counts of messages, duplicates, dead rows and vacuums are true, or say why they are unknown.

use std::collections::BTreeSet;

use crate::support::{
    Database, Proxy, Server, Service, eventually,
    scenario::{Scenario, attempt, insert},
};

async fn metrics(service: &Service) -> String {
    service.send("GET", "/metrics").await.text().await.unwrap()
}

async fn metric(service: &Service, name: &str) -> i64 {
    let text = metrics(service).await;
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

/// The new messages and the duplicates, after the next health check.
async fn counts(scenario: &Scenario, service: &Service) -> (i64, i64) {
    let now = scenario.server.clock.now();
    service.status_after("/observed_at", now).await;
    (
        metric(service, "messages_total").await,
        metric(service, "duplicates_total").await,
    )
}

/// An inbox that has received the messages 0 to 99 yesterday.
async fn second_day() -> Scenario {
    let scenario = Scenario::on(Server::start(&[("autovacuum", "off")])).await;
    scenario.ok(&["init"]).await;
    send(&scenario, 0..100, "commit").await;
    scenario.live_days(1).await;
    scenario
}

#[tokio::test]
async fn only_committed_messages_and_real_duplicates_are_counted() {
    let scenario = second_day().await;
    let service = scenario.serve().await;
    let counts = async || counts(&scenario, &service).await;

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
async fn after_a_loss_of_the_statistics_a_duplicate_of_yesterday_is_not_a_new_message() {
    let scenario = second_day().await;
    let service = scenario.serve().await;
    let reset = async || {
        scenario.admin.execute("select pg_stat_reset()").await;
        scenario.admin.wait_for_statistics().await;
    };
    let redeliver = async |numbers, then: &str| {
        service.signal("STOP");
        send(&scenario, numbers, "commit").await;
        scenario.admin.execute(then).await;
        scenario.admin.wait_for_statistics().await;
        service.signal("CONT");
        counts(&scenario, &service).await
    };

    reset().await;
    assert_eq!(counts(&scenario, &service).await, (0, 0));
    assert_eq!(redeliver(0..30, "select").await, (0, 30));
    let analyze = "analyze inbox_2027_03_01";
    assert_eq!(redeliver(30..40, analyze).await, (0, 40));

    // No health check sees the statistics between this reset and the duplicates.
    service.signal("STOP");
    reset().await;
    assert_eq!(redeliver(40..90, "select").await.0, 0);

    scenario.server.crash();
    service.wait_for_status("failing").await;
    scenario.server.resume();
    service.wait_for_status("healthy").await;
    let (_, duplicates) = counts(&scenario, &service).await;
    assert_eq!(redeliver(90..100, "select").await, (0, duplicates + 10));
    assert_eq!(redeliver(100..105, "select").await, (5, duplicates + 10));
}

#[tokio::test]
async fn a_detour_to_a_standby_is_no_traffic() {
    let scenario = second_day().await;
    let standby = scenario.server.standby();
    let proxy = Proxy::start(scenario.server.port).await;
    let database = Database::on_port(proxy.port, "postgres");
    let service = scenario.serve_on(&database).await;
    assert_eq!(counts(&scenario, &service).await, (0, 0));

    // A URL with two hosts leads to the standby in the same way.
    proxy.redirect(standby.port);
    scenario.server.stop();
    eventually("the standby is checked", async || {
        let status = service.status().await?;
        (status["stale"] == false && status["status"] == "failing").then_some(())
    })
    .await;
    let on_standby = metrics(&service).await;
    scenario.server.resume();
    proxy.redirect(scenario.server.port);
    service.wait_for_status("healthy").await;

    assert_eq!(counts(&scenario, &service).await, (0, 0));
    for name in ["messages_total", "dead_rows", "vacuums"] {
        assert!(!on_standby.contains(name), "{on_standby}");
    }
}

#[tokio::test]
async fn during_an_outage_no_figure_is_repeated_and_afterwards_the_counters_catch_up() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init", "--ahead=1"]).await;
    let service = scenario.serve().await;
    let ahead = metrics(&service).await;

    scenario.admin.execute("alter role app nologin").await;
    let disconnect = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'";
    eventually("the database cannot be read", async || {
        // A connection that is being opened can escape the first attempt.
        scenario.admin.execute(disconnect).await;
        (service.status().await?["stale"] == true).then_some(())
    })
    .await;
    let text = metrics(&service).await;
    let names = text.lines().filter_map(|line| line.strip_prefix("inboxd_"));
    let names = BTreeSet::from_iter(names.filter_map(|line| line.split(['{', ' ']).next()));
    let expected = [
        "build_info",
        "database_up",
        "inbox_status",
        "observed_timestamp_seconds",
        "problems",
        "status",
    ];
    assert_eq!(names, expected.into());
    let one_day = r#"inboxd_ahead_seconds{inbox="public.inbox"} 86400"#;
    assert!(ahead.lines().any(|line| line == one_day), "{ahead}");

    service.signal("STOP");
    scenario.admin.execute("alter role app login").await;
    send(&scenario, 10..20, "commit").await;
    service.signal("CONT");
    assert_eq!(counts(&scenario, &service).await, (10, 0));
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
