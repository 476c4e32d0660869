//! Fact D: a transaction can detect that a partition was rewritten after its snapshot.

use crate::support::scenario::{Scenario, attempt, commit, insert};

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
            scenario
                .ok(&["adopt", "--inbox=inbox", "--yes", "--key=message_id"])
                .await;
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
        let finish = async {
            scenario
                .wait_for("select from pg_locks where not granted")
                .await;
            commit(migration).await;
        };
        let (result, ()) = tokio::join!(attempt(&scenario.app, &duplicate), finish);
        assert_eq!(result, Err("40001".into()));
        assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
    }
}
