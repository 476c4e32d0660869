//! The dates and the sizes that the dry run forecasts come true. `ROWS_PER_DAY` sets the traffic.

use chrono::{DateTime, NaiveDate, TimeDelta, Utc};
use serde_json::Value;

use super::*;

/// Each row of a transaction takes a place in the server's lock table.
const BATCH_ROWS: i64 = 5_000;

fn rows_per_day() -> i64 {
    std::env::var("ROWS_PER_DAY").map_or(2 * BATCH_ROWS, |rows| rows.parse().unwrap())
}

/// Inserts the messages of 12 hours, and lets that time pass.
async fn receive_half_a_day(scenario: &Scenario) {
    let batches = rows_per_day() / BATCH_ROWS / 2;
    for _ in 0..batches {
        let batch = format!(
            "insert into inbox (message_id, topic, done_at)
             select md5(nextval('ids')::text)::uuid, 'orders', now() + n * interval '1 day' / {}
             from generate_series(1, {BATCH_ROWS}) as n",
            rows_per_day()
        );
        scenario.app.execute(&batch).await;
        scenario
            .server
            .clock
            .step(TimeDelta::hours(12) / batches as i32);
    }
}

/// A table that a cleanup job has just trimmed to the retention, shortly after noon.
async fn trimmed_table(retention_days: i64) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.server.clock.step(TimeDelta::minutes(2));
    scenario
        .app
        .execute(&format!("{TABLE}; create sequence ids"))
        .await;
    for _ in 0..2 * (retention_days + 1) {
        receive_half_a_day(&scenario).await;
    }
    let cleanup = format!(
        "delete from inbox where done_at < now() - interval '{retention_days} days';
         vacuum analyze inbox"
    );
    scenario.app.psql(&cleanup).await.unwrap();
    scenario
}

fn date_of(time: &Value) -> NaiveDate {
    let time: DateTime<Utc> = time.as_str().unwrap().parse().unwrap();
    time.date_naive()
}

async fn assert_size(scenario: &Scenario, plan: &Value, field: &str) {
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let actual = status["inboxes"][0]["bytes"].as_f64().unwrap();
    let forecast = plan.pointer(field).unwrap().as_f64().unwrap();
    println!("{field}: {forecast} forecast, {actual} reported");
    assert!((forecast / actual - 1.0).abs() < 0.15, "{field}");
}

async fn live_through_the_forecast(retention_days: i64) {
    let scenario = trimmed_table(retention_days).await;
    let retention = format!("--retention={retention_days}d");
    let plan = scenario
        .ok(&["adopt", "--inbox=inbox", "--dry-run", "--json", &retention])
        .await
        .json();
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--ahead=2", &retention])
        .await;
    assert_size(&scenario, &plan, "/bytes").await;

    let today = || scenario.server.clock.now().date_naive();
    let takeover = date_of(&plan["forecast"]["daily_partitions_from"]);
    let removal = date_of(&plan["forecast"]["original_removed_at"]);
    let uses_partitions =
        "select exists (select from inbox where tableoid <> 'inbox_adopted'::regclass)";
    while today() < removal {
        scenario.run().await;
        assert!(scenario.exists("inbox_adopted").await, "{}", today());
        let is_taken_over = today() >= takeover;
        receive_half_a_day(&scenario).await;
        assert_eq!(
            scenario.app.value::<bool>(uses_partitions).await,
            is_taken_over
        );
    }
    assert_size(&scenario, &plan, "/forecast/disk/peak_bytes").await;
    assert_eq!(scenario.run().await.done("drop"), ["inbox_adopted"]);

    receive_half_a_day(&scenario).await;
    scenario.run().await;
    receive_half_a_day(&scenario).await;
    assert_size(&scenario, &plan, "/forecast/disk/long_run_max_bytes").await;
    assert_eq!(scenario.run().await.done("drop").len(), 1);
    assert_size(&scenario, &plan, "/forecast/disk/long_run_min_bytes").await;
}

#[tokio::test]
async fn the_forecast_for_a_retention_of_24_hours_comes_true() {
    live_through_the_forecast(1).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_forecast_for_a_retention_of_7_days_comes_true() {
    live_through_the_forecast(7).await;
}

#[tokio::test]
async fn the_forecast_follows_the_policy_and_says_what_it_assumes() {
    let scenario = table_with_a_message().await;
    let dry_run = async |flag| {
        scenario
            .ok(&["adopt", "--inbox=inbox", "--dry-run", flag])
            .await
            .stdout
    };
    assert!(dry_run("--retention=7d").await.contains("run `analyze`"));

    scenario.app.execute("analyze inbox").await;
    for (flag, expected) in [
        ("--retention=3650d", "rows on Sun 1 Mar 2037 or later."),
        ("--removal-delay=3d", "rows on Sat 13 Mar 2027 or later."),
        ("--partition-by=message_id", "from Wed 3 Mar 00:00 UTC"),
        (
            "--keep-while=done_at is null",
            "or later, unless a row matches",
        ),
        ("--on-expiry=keep", "Detached tables need further space"),
        ("--retention=7d", "holds the rows of one retention period"),
    ] {
        let text = dry_run(flag).await;
        assert!(text.contains(expected), "{flag}: {text}");
    }
}

#[tokio::test]
async fn a_bulk_load_counts_as_part_of_a_whole_day() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id serial primary key, at timestamptz);
        insert into inbox (at) select generate_series(now() - interval '7d', now(), '10 min');
        insert into inbox (at) select now() + n * interval '1 ms' from generate_series(1, 1500) n;
        analyze inbox";
    scenario.app.execute(table).await;
    let plan = scenario
        .ok(&["adopt", "--inbox=inbox", "--dry-run", "--json", "--key=id"])
        .await
        .json();
    let rows = plan["forecast"]["disk"]["rows_per_day"].as_i64().unwrap();
    assert!((1_500..2_100).contains(&rows), "{rows}");
}

#[tokio::test]
async fn with_two_time_columns_the_rate_is_right_or_unknown() {
    let scenario = Scenario::empty().await;
    // Only `ordered_at` follows the order of the rows, as after a cleanup job has made room.
    let table = "create table inbox (id int primary key, at timestamptz, ordered_at timestamptz);
        insert into inbox
        select n, now() - n * 7919 % 10000 * interval '2 days' / 10000,
            now() - (10000 - n) * interval '15 min'
        from generate_series(1, 10000) as n;
        analyze inbox";
    scenario.app.execute(table).await;
    let dry_run = ["adopt", "--inbox=inbox", "--dry-run", "--json"];

    for (change, origin, rates) in [
        ("", "rate is unknown", 1_428..1_429),
        (
            "alter table inbox alter at set default now()",
            "the column at.",
            4_500..5_500,
        ),
        (
            "alter table inbox alter at drop default;
             update inbox set ordered_at = at - interval '1 min'; analyze inbox",
            "the statistics of the column",
            4_500..5_500,
        ),
    ] {
        scenario.app.execute(change).await;
        let forecast = scenario.ok(&dry_run).await.json()["forecast"].take();
        let rows = forecast["disk"]["rows_per_day"].as_i64().unwrap();
        assert!(rates.contains(&rows), "{forecast}");
        assert!(forecast.to_string().contains(origin), "{forecast}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_table_that_may_be_large_gets_no_recommendation_without_statistics() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id int, at timestamptz) with (autovacuum_enabled = off)";
    scenario.app.execute(table).await;
    let load = |from: u32, to: u32| {
        format!(
            "insert into inbox select id, now() - id * interval '1 ms'
             from generate_series({from}, {to}) as id"
        )
    };

    // The index build counts the rows, but gathers no statistics.
    for (change, answer) in [
        (
            load(1, 40_000) + "; alter table inbox add unique (id)",
            "unknown",
        ),
        ("analyze inbox".into(), "no"),
        (load(40_001, 100_000), "unknown"),
        ("analyze inbox".into(), "yes"),
    ] {
        scenario.app.execute(&change).await;
        let dry_run = [
            "adopt",
            "--inbox=inbox",
            "--dry-run",
            "--json",
            "--retention=14d",
        ];
        let worth = scenario.ok(&dry_run).await.json()["worth"].take();
        let given = worth["answer"].as_str().unwrap();
        assert!(given.starts_with(answer), "{change}: {worth}");
    }
}
