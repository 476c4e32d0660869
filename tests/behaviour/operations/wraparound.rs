//! A server that is busy enough for vacuums against wraparound, at 1/2000 of the real numbers.

use chrono::TimeDelta;
use serde_json::{Value, json};
use sqlx::Row;

use crate::support::{
    Server, eventually,
    scenario::{Scenario, attempt, attempt_on, insert},
};

async fn scenario() -> Scenario {
    let settings = [
        ("autovacuum_freeze_max_age", "100000"),
        ("synchronous_commit", "off"),
        ("autovacuum", "off"), // its own transactions would count too
    ];
    Scenario::on(Server::start(&settings)).await
}

async fn use_transactions(scenario: &Scenario, count: u32) {
    let statement = format!(
        "do 'begin for n in 1..{count} loop perform pg_current_xact_id(); commit; end loop; end'"
    );
    scenario.app.execute(&statement).await;
}

/// Lets a day with this many transactions pass, and returns the partitions that its run has frozen.
async fn live_day(scenario: &Scenario, transactions: u32) -> Vec<String> {
    use_transactions(scenario, transactions).await;
    scenario.skip_days(1);
    let run = scenario.run_beside(&insert(1)).await;
    assert_eq!(run.failures(), [""; 0]);
    run.done("freeze")
}

async fn advice(scenario: &Scenario) -> Value {
    let status = scenario.ok(&["status", "--json"]).await.json();
    assert_eq!(status["status"], "healthy");
    status["advice"].clone()
}

#[tokio::test]
async fn a_server_that_drops_its_partitions_in_time_gets_no_advice_and_no_vacuum() {
    let scenario = scenario().await;
    scenario.ok(&["init"]).await;
    for _ in 0..2 {
        assert_eq!(live_day(&scenario, 5_000).await, [""; 0]);
    }
    assert_eq!(advice(&scenario).await, json!([]));
}

#[tokio::test]
async fn a_busy_server_gets_a_freeze_of_yesterday_until_it_has_the_advised_value() {
    let scenario = scenario().await;
    scenario.ok(&["init"]).await;
    let frozen = live_day(&scenario, 25_000).await;
    assert_eq!(frozen, ["inbox_2027_03_01", "inbox_2027_03_03"]);
    let ages =
        "select max(age(relfrozenxid)) from pg_class where relname ~ '^inbox_2027_03_0[13]$'";
    assert!(scenario.app.value::<i32>(ages).await < 5_000);
    scenario.admin.wait_for_statistics_of_inboxd().await;
    assert_eq!(scenario.run().await.steps(), [""; 0]);

    let value = advice(&scenario).await[0]["value"].as_i64().unwrap();
    assert!((310_000..=380_000).contains(&value), "{value}");
    let statement = format!("alter system set autovacuum_freeze_max_age = {value}");
    assert!(scenario.ok(&["status"]).await.stdout.contains(&statement));
    let page = scenario.serve().await.send("GET", "/").await.text().await;
    assert!(page.unwrap().contains(&format!("<code>{statement}</code>")));

    scenario.admin.execute(&statement).await;
    scenario.server.stop();
    scenario.server.resume();
    assert_eq!(advice(&scenario).await, json!([]));
    // Only an empty partition, which would get too old because it was created a week early.
    assert_eq!(live_day(&scenario, 25_000).await, ["inbox_2027_03_04"]);
}

#[tokio::test]
async fn the_dry_run_advises_from_the_transactions_since_the_last_checkpoint() {
    let scenario = scenario().await;
    scenario
        .app
        .execute("create table inbox (id uuid primary key)")
        .await;
    for (transactions, is_advised) in [(0, false), (100, true)] {
        scenario.admin.execute("checkpoint").await;
        use_transactions(&scenario, transactions).await;
        scenario.server.clock.step(TimeDelta::minutes(2));
        let report = scenario
            .ok(&["adopt", "--inbox=inbox", "--dry-run"])
            .await
            .stdout;
        assert_eq!(
            report.contains("autovacuum_freeze_max_age"),
            is_advised,
            "{report}"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_freeze_gives_way_to_a_migration() {
    let scenario = scenario().await;
    scenario.ok(&["init"]).await;
    for _ in 0..8 {
        let batch = "insert into inbox select gen_random_uuid(), repeat('x', 255)
            from generate_series(1, 8000)";
        scenario.app.execute(batch).await;
    }
    // With this limit, the freeze would take about 20 seconds.
    scenario
        .admin
        .execute("alter role app set vacuum_cost_limit = 1")
        .await;
    use_transactions(&scenario, 25_000).await;
    scenario.skip_days(1);
    let migration = async {
        let freeze = "select from pg_stat_activity where query ~ '^vacuum.*03_01'";
        scenario.wait_for(freeze).await;
        scenario
            .app
            .execute("alter table inbox add note text")
            .await;
    };
    let (run, ()) = tokio::join!(scenario.run(), migration);
    assert!(run.failures()[0].contains("57014"), "{run:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_freeze_gives_up_on_a_page_that_an_open_cursor_has_pinned() {
    let scenario = scenario().await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    use_transactions(&scenario, 25_000).await;
    scenario.skip_days(1);
    let cursor = "declare report cursor for select * from inbox_2027_03_01; fetch report";
    let _report = scenario.open_transaction(cursor).await;

    let run = scenario.run().await;
    assert_eq!(run.done("freeze"), ["inbox_2027_03_03"]);
    assert!(run.failures()[0].contains("57014"), "{run:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_that_was_frozen_or_analysed_while_empty_gets_index_scans_once_it_has_rows() {
    let scenario = scenario().await;
    scenario.ok(&["init"]).await;
    scenario.app.execute("vacuum freeze inbox_2027_03_02").await;
    scenario.app.execute("analyze inbox_2027_03_03").await;

    for partition in ["inbox_2027_03_02", "inbox_2027_03_03"] {
        scenario.live_days(1).await;
        let _service = scenario.serve().await;
        let mut consumer = scenario.app.connect().await;
        let prepare = "set plan_cache_mode = force_generic_plan;
            prepare finish as update inbox set topic = 'done' where message_id = $1";
        attempt_on(&mut consumer, prepare).await.unwrap();
        let mut scans_sequentially = async || {
            let explain = sqlx::raw_sql("explain execute finish(gen_random_uuid())");
            let plan = explain.fetch_all(&mut consumer).await.unwrap();
            let scan = format!("Seq Scan on {partition} ");
            plan.iter()
                .any(|line| line.get::<&str, _>(0).contains(&scan))
        };
        assert!(scans_sequentially().await);

        let messages =
            "insert into inbox select gen_random_uuid(), '' from generate_series(1, 1500)";
        attempt(&scenario.app, messages).await.unwrap();
        eventually("the plan uses the index", async || {
            (!scans_sequentially().await).then_some(())
        })
        .await;
    }
}
