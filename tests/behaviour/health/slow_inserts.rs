//! An inbox whose inserts search many partitions is not healthy.

use crate::support::{
    filter::{insert_many, without_guard},
    scenario::{Scenario, commit},
};

const OUTDATED: &str = "inbox: the duplicate filter is out of date";

/// An inbox whose two latest past partitions have over 8 MB of indexes.
async fn with_large_indexes() -> Scenario {
    let scenario = Scenario::inbox().await;
    let wide_index = "create index on inbox (rpad(message_id::text, 500))";
    scenario.app.execute(wide_index).await;
    for _ in 0..2 {
        scenario
            .admin
            .execute(&without_guard(&insert_many(10_000)))
            .await;
        scenario.live_days(1).await;
    }
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario
}

#[tokio::test]
async fn a_rebuild_is_a_warning_until_it_ends_even_if_the_statistics_are_lost() {
    let scenario = with_large_indexes().await;
    scenario.admin.execute("select pg_stat_reset()").await;
    let writer = scenario.open_transaction(&insert_many(1)).await;
    let mut repair = scenario.inboxd(&["repair"]).start();
    let is_requested = r#"select from pg_description where description ~ 'requested":true'"#;
    scenario.wait_for(is_requested).await;
    repair.signal("KILL");
    repair.ended().await;
    commit(writer).await;

    assert_eq!(scenario.problems().await, [OUTDATED]);
    scenario.follow_remedy().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_filter_that_is_discarded_during_a_pause_is_a_warning_and_is_not_rebuilt() {
    let scenario = with_large_indexes().await;
    let interrupted_removal = "update inboxd.partitions set is_removing = name ~ '03_01';
        alter table inbox detach partition inbox_2027_03_01";
    scenario.app.execute(interrupted_removal).await;
    scenario.ok(&["pause", "--for=3d"]).await;

    let run = scenario.inboxd(&["run", "--json"]).run().await;
    assert_eq!(run.steps().len(), 1, "{run:?}");
    let problem = run.json()["status"]["problems"][0].to_string();
    for expected in [
        OUTDATED,
        "searches 3 partitions",
        "`inboxd resume` once the reason for the pause has ended",
        "it protects no logical replication",
        "inboxd repair",
    ] {
        assert!(problem.contains(expected), "{problem}");
    }

    scenario.ok(&["repair"]).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}
