//! Fact D: a transaction can detect that a partition was rewritten after its snapshot.

use super::ADOPT;
use crate::support::{
    gate::start_statement,
    scenario::{Scenario, attempt, commit, insert},
};

#[tokio::test]
#[ignore = "slow"]
async fn a_rewrite_that_hides_a_closed_partition_raises_40001() {
    let partitioned = "create table inbox (message_id uuid, topic text, at date default now())
        partition by range (at); create table old partition of inbox default";
    for is_adopted in [false, true] {
        let scenario = Scenario::empty().await;
        if is_adopted {
            scenario
                .app
                .execute(&format!("{partitioned}; {}", insert(1)))
                .await;
            scenario.ok(&ADOPT).await;
        } else {
            scenario.ok(&["init"]).await;
            scenario.deliver(1).await.unwrap();
        }
        scenario.live_days(1).await;
        let migration = scenario
            .open_transaction("alter table inbox add seq bigserial")
            .await;
        let duplicate = format!(
            "set transaction isolation level repeatable read; {}",
            insert(1)
        );
        let waiting = start_statement(&scenario.app, &duplicate).await;
        commit(migration).await;
        assert_eq!(waiting.await.unwrap(), Err("40001".into()));
        assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
    }
}
