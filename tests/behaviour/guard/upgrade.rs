//! The upgrade from version 0.3, whose guard has other hashes in its locks and its filter.

use crate::support::{
    scenario::{Scenario, attempt, commit},
    traffic::{CREATE_WORK, Claim, Traffic, deliver_all},
};

/// The dump has messages 0 to 14 in `offsets`, and 0 to 17 in `events`.
const INBOXES: [(Claim, u32); 2] = [(offset, 15), (event, 18)];

fn offset(number: u32) -> String {
    let (partition, offset) = (number % 5, 100 + number / 5);
    format!("insert into offsets values ({partition}::bigint << 32 | {offset})")
}

fn event(number: u32) -> String {
    let consumer = ["billing", "mail"][number as usize % 2];
    let (day, index) = (100 + number / 6, number / 2 % 3);
    format!("insert into events values ('{consumer}', 'evt_{day}{index}')")
}

async fn version_0_3() -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.skip_days(3);
    scenario
        .app
        .psql(include_str!("../fixtures/version_0_3.sql"))
        .await
        .unwrap();
    scenario.app.execute(CREATE_WORK).await;
    scenario
}

#[tokio::test]
async fn inboxes_with_a_bigint_and_an_enum_key_are_upgraded_under_traffic() {
    for (claim, stored) in INBOXES {
        let scenario = version_0_3().await;
        let mark = format!("insert into work (number) select generate_series(0, {stored} - 1)");
        scenario.app.execute(&mark).await;
        let traffic = Traffic::start(&scenario.app, claim, stored).await;
        scenario.ok(&["init"]).await;
        traffic.flow().await;
        scenario.live_days(2).await;
        let log = traffic.assert_exact(&scenario.admin).await;
        let all = (0..stored).chain(log.acknowledged);
        assert_eq!(deliver_all(&scenario.app, claim, all).await, Ok(0));
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(scenario.events("exposure").await.len(), 0);
    }
}

#[tokio::test]
async fn the_new_hash_is_not_installed_while_a_transaction_has_a_lock_of_the_old_one() {
    let scenario = version_0_3().await;
    let first = scenario.open_transaction(&offset(100)).await;
    scenario.skip_days(1);
    scenario.inboxd(&["run"]).run().await;
    let problems = scenario.problems().await;
    assert!(problems.contains(&"offsets: an older inboxd has installed the guard".into()));
    // The first delivery is in yesterday, so only its lock stops the second.
    let second = format!("set lock_timeout = 100; {}", offset(100));
    assert_eq!(attempt(&scenario.app, &second).await, Err("55P03".into()));
    commit(first).await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(attempt(&scenario.app, &second).await, Err("23505".into()));
}
