//! A forgotten prepared transaction has no session. Whatever it blocks says how to end it.

use chrono::TimeDelta;
use serde_json::Value;

use crate::support::{
    Server,
    scenario::{FIRST_PARTITION, Scenario, attempt, insert},
};

/// An inbox that keeps its messages for a day.
async fn with_prepared_transactions() -> Scenario {
    let scenario = Scenario::on(Server::start(&[("max_prepared_transactions", "1")])).await;
    let init = ["init", "--retention=1d", "--removal-delay=0s"];
    scenario.ok(&init).await;
    scenario
}

async fn prepare(scenario: &Scenario, statement: &str) {
    let transaction = format!("begin; {statement}; prepare transaction 'xa1'");
    attempt(&scenario.app, &transaction).await.unwrap();
}

/// Returns the detail of the only problem, which must name the transaction and have its remedy.
async fn assert_blames_prepared(scenario: &Scenario, kind: &str) -> String {
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let [problem] = &status["problems"].as_array().unwrap()[..] else {
        panic!("{}", status["problems"]);
    };
    assert_eq!(problem["kind"], kind);
    let text = |field: &Value| field.as_str().unwrap().to_owned();
    let (detail, remedy) = (text(&problem["detail"]), text(&problem["remedy"]));
    assert!(detail.contains("prepared transaction 'xa1'"), "{detail}");
    for words in ["`commit prepared`", "`rollback prepared`", "coordinator"] {
        assert!(remedy.contains(words), "{remedy}");
    }
    detail
}

#[tokio::test]
#[ignore = "slow"]
async fn a_prepared_insert_keeps_the_open_partitions_from_expiring_until_it_ends() {
    let scenario = with_prepared_transactions().await;
    prepare(&scenario, &insert(1)).await;
    scenario.skip_days(3);
    scenario.run().await;
    let detail = assert_blames_prepared(&scenario, "filter").await;
    assert!(detail.contains("cannot expire until the transaction ends"));

    scenario.app.execute("commit prepared 'xa1'").await;
    scenario.live_days(3).await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_prepared_transaction_that_blocks_a_removal_is_named() {
    let scenario = with_prepared_transactions().await;
    scenario.live_days(1).await;
    prepare(&scenario, "table inbox").await;
    scenario.skip_days(2);
    scenario.run().await;
    assert_blames_prepared(&scenario, "removal").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_that_waits_for_a_prepared_transaction_is_not_blamed_on_a_session() {
    let scenario = with_prepared_transactions().await;
    for (statement, kind) in [
        (insert(1), "stall"),
        ("lock table inbox in share mode".into(), "lock"),
    ] {
        prepare(&scenario, &statement).await;
        let app = scenario.app.clone();
        let redelivery = tokio::spawn(async move { attempt(&app, &insert(1)).await });
        scenario
            .wait_for("select from pg_locks where waitstart is not null")
            .await;
        // A short wait for another consumer is no problem.
        scenario.server.clock.step(TimeDelta::minutes(1));

        let detail = assert_blames_prepared(&scenario, kind).await;
        assert!(!detail.contains("ession 0"), "{detail}");
        scenario.app.execute("commit prepared 'xa1'").await;
        assert_eq!(redelivery.await.unwrap(), Ok(0));
    }
}
