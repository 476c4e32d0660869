//! What an inbox costs its server, and whether `inboxd adopt --dry-run` finds it needed.

use chrono::TimeDelta;

use crate::support::{
    Server, eventually,
    scenario::{Scenario, attempt},
};

#[tokio::test]
async fn the_dry_run_finds_the_rows_of_a_day_and_says_whether_inboxd_is_needed() {
    let settings = [("autovacuum", "off")];
    let scenario = Scenario::on(Server::start(&settings)).await;
    let table = "
        create table inbox (id text primary key, never timestamptz, seen_at timestamp);
        insert into inbox
        select n, null, now() - n * interval '1 day' / 100 from generate_series(1, 3000) as n;
        analyze inbox";
    scenario.app.execute(table).await;
    let small = scenario
        .ok(&["adopt", "--inbox=inbox", "--dry-run"])
        .await
        .stdout;
    for text in [
        "you do not need inboxd",
        "3000 rows. It receives an estimated 100 rows a day",
    ] {
        assert!(small.contains(text), "{small}");
    }

    let grow = "update pg_class set reltuples = 75e6 where relname = 'inbox'";
    scenario.admin.execute(grow).await;
    let large = scenario
        .ok(&["adopt", "--inbox=inbox", "--dry-run"])
        .await
        .stdout;
    for text in ["Recommendation: use inboxd", "2.5 million rows a day"] {
        assert!(large.contains(text), "{large}");
    }
}

#[tokio::test]
async fn the_dry_run_compares_the_memory_that_an_inbox_needs_with_shared_buffers() {
    let settings = [("autovacuum", "off"), ("shared_buffers", "200MB")];
    let scenario = Scenario::on(Server::start(&settings)).await;
    // The key has 36 bytes, so a message of today takes 80, and a retained one 7.
    let table = "
        create table inbox (id text primary key, payload text);
        insert into inbox select lpad(n::text, 35), 'more' from generate_series(1, 100) as n;
        analyze inbox";
    scenario.app.execute(table).await;

    for (rows, needed, answer) in [
        ("7e6", "about 129.0 MB of shared_buffers", "use inboxd if"),
        ("14e6", "about 258.0 MB of shared_buffers", "add memory"),
    ] {
        let grow = format!("update pg_class set reltuples = {rows} where relname = 'inbox'");
        scenario.admin.execute(&grow).await;
        let dry_run = ["adopt", "--inbox=inbox", "--retention", "7d", "--dry-run"];
        let output = scenario.ok(&dry_run).await.stdout;
        for text in [needed, "The server has 209.7 MB", answer] {
            assert!(output.contains(text), "{output}");
        }
    }
}

#[tokio::test]
async fn the_dry_run_finds_the_rate_of_a_table_that_holds_only_a_few_hours() {
    let scenario = Scenario::on(Server::start(&[("autovacuum", "off")])).await;
    let table = "
        create table inbox (id text primary key, seen_at timestamptz);
        insert into inbox
        select n, now() - n * interval '6 hours' / 3000 from generate_series(1, 3000) as n;
        analyze inbox;
        update pg_class set reltuples = 5e5 where relname = 'inbox'";
    scenario.admin.execute(table).await;
    let dry_run = scenario.inboxd_as("postgres", &["adopt", "--inbox=inbox", "--dry-run"]);
    let output = dry_run.run().await.success().stdout;
    for text in [
        "Recommendation: use inboxd",
        "2 million rows a day",
        "14 million in a retention period of 7 days",
    ] {
        assert!(output.contains(text), "{output}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_large_filter_is_written_with_pauses_and_is_complete() {
    let scenario = Scenario::inbox().await;
    let prepare = "
        create sequence public.pauses;
        grant all on public.pauses to app;
        alter function pg_sleep rename to real_sleep;
        create function pg_catalog.pg_sleep(seconds float8) returns text language sql as $$
          select nextval('public.pauses') where seconds > 0.002;
          select real_sleep(seconds)::text $$";
    scenario.admin.execute(prepare).await;
    let messages = "select md5(n::text), '' from generate_series(2, 200000) as n";
    scenario.admin.load(messages).await;
    scenario.live_days(1).await;
    let filter: String = scenario
        .admin
        .value(
            "select max(attrelid)::regclass::text from pg_attribute
             where attname = 'fingerprints'",
        )
        .await;
    let counts = format!(
        "select array[count(*), sum(length(fingerprints)) / 4, nextval('pauses') - 1]
         from {filter}"
    );
    assert_eq!(
        scenario.admin.value::<Vec<i64>>(&counts).await,
        [16_384, 200_000, 15]
    );
}

#[tokio::test]
async fn reading_a_new_filter_dirties_none_of_its_pages() {
    let scenario = Scenario::on(Server::start(&[("autovacuum", "off")])).await;
    scenario.ok(&["init"]).await;
    scenario.live_days(1).await;
    let newest = "select max(attrelid)::regclass::text from pg_attribute
                  where attname = 'fingerprints'";
    let filter: String = scenario.admin.value(newest).await;

    scenario.admin.execute("checkpoint").await;
    let read = format!("explain (analyze, buffers, format yaml) select fingerprints from {filter}");
    let plan: String = scenario.admin.value(&read).await;
    let (execution, _) = plan.split_once("Planning").unwrap();
    assert!(execution.contains("Shared Dirtied Blocks: 0"), "{plan}");
}

#[tokio::test]
async fn a_replay_of_yesterday_reuses_the_plans_of_the_guard() {
    let settings = [
        ("autovacuum", "off"),
        ("shared_preload_libraries", "pg_stat_statements"),
        ("pg_stat_statements.track", "all"),
        ("pg_stat_statements.track_planning", "on"),
    ];
    let scenario = Scenario::on(Server::start(&settings)).await;
    let deliver = "insert into inbox (message_id, topic)
        select md5(n::text)::uuid, '' from generate_series(1, 1000) as n on conflict do nothing";
    scenario.ok(&["init"]).await;
    assert_eq!(attempt(&scenario.app, deliver).await, Ok(1_000));
    scenario.live_days(1).await;

    let count = "create extension pg_stat_statements; select pg_stat_statements_reset()";
    scenario.admin.execute(count).await;
    assert_eq!(attempt(&scenario.app, deliver).await, Ok(0));
    // The guard's first check runs with two search paths, so it cannot keep its plan.
    let plans = "select sum(plans)::bigint from pg_stat_statements where query !~ 'trigger_depth'";
    let plans: i64 = scenario.admin.value(plans).await;
    assert!((1..500).contains(&plans), "{plans} plans");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_backend_of_the_health_check_keeps_little_memory_after_a_run() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    scenario.live_days(1).await;
    let midnight = scenario.server.clock.now() - TimeDelta::hours(12);
    service.status_after("/last_run/started_at", midnight).await;

    // A new backend is small anyway, so it must have served several checks.
    let backends = "select array(select pid from pg_stat_activity
        where usename = 'app' and query_start > backend_start + interval '2 s')";
    eventually("a backend with less than 13 MB", async || {
        let pid = scenario.admin.value::<Vec<i32>>(backends).await.pop()?;
        (private_kilobytes(pid)? < 13 * 1024).then_some(())
    })
    .await;
}

/// The memory of a process without its files and shared buffers. `None` if it has ended.
fn private_kilobytes(pid: i32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("RssAnon:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}
