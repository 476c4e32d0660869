//! No insert fails because inboxd is away or a clock is wrong, and no retention is cut short.

use crate::support::scenario::Scenario;

/// Delivers a new message, and message 1 again.
async fn deliver(scenario: &Scenario, number: u32) {
    assert_eq!(
        (scenario.deliver(number).await, scenario.deliver(1).await),
        (Ok(1), Ok(0)),
        "{number}"
    );
}

async fn count(scenario: &Scenario) -> i64 {
    scenario.app.value("select count(*) from inbox").await
}

#[tokio::test]
#[ignore = "slow"]
async fn sixty_days_without_a_run_cost_no_insert_and_no_retention() {
    let scenario = Scenario::inbox_with(&["--removal-delay=0s"]).await;
    for number in 2..=61 {
        scenario.skip_days(1);
        deliver(&scenario, number).await;
    }
    assert_eq!(
        scenario.inboxd(&["status"]).run().await.code,
        Some(2),
        "the partitions are used up"
    );
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario.live_days(6).await;
    assert_eq!(count(&scenario).await, 61);
    scenario.live_days(1).await;
    assert_eq!(count(&scenario).await, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_clock_that_is_forty_days_wrong_costs_no_insert_and_no_retention() {
    for error in [40, -40, 3, -3] {
        let scenario = Scenario::inbox().await;
        scenario.live_days(3).await;
        deliver(&scenario, 2).await;
        for (days, number) in [(error, 3), (-error, 5)] {
            scenario.skip_days(days);
            deliver(&scenario, number).await;
            scenario.run().await;
            deliver(&scenario, number + 1).await;
        }
        let uses_today = "select (inbox_day() = current_date)";
        assert!(scenario.app.value::<bool>(uses_today).await, "{error}");
        scenario.live_days(7).await;
        for number in 1..=6 {
            assert_eq!(scenario.deliver(number).await, Ok(0), "{error}: {number}");
        }
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
async fn the_last_day_is_lowered_if_a_dropped_partition_cannot_be_created() {
    let scenario = Scenario::inbox().await;
    let partition = "inboxd_partitions.inbox_2027_03_04";
    scenario
        .app
        .execute(&format!(
            "drop table {partition}; create view {partition} as select"
        ))
        .await;
    scenario.run().await;
    scenario.skip_days(3);
    deliver(&scenario, 2).await;
}
