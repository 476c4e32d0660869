//! The locks that the creation and the removal of a partition take on a distributed inbox.

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    cluster::{Cluster, FIRST_PARTITION, TENANTS, insert},
    support::{
        Database,
        scenario::{attempt_on, commit},
    },
};

const NEW_PARTITION: &str = "tenant_inbox_2027_03_10";

/// The limits are read from the servers' logs, because a measured wait depends on the machine.
#[tokio::test]
async fn a_run_gives_up_after_80_ms_beside_an_open_update_and_the_warnings_name_the_setting() {
    let cluster = Cluster::with_inbox().await;
    add_status_column(&cluster).await;
    cluster.make_first_partition_due().await;
    let log_all = "alter role app set log_statement = 'all'";
    cluster.admin.execute(log_all).await;
    let id = cluster.new_id();
    let update = cluster.open_transaction(&insert_and_update(0, id)).await;

    let run = tokio::spawn(cluster.inboxd(&["run", "--json"]).run());
    while !run.is_finished() {
        assert_eq!(cluster.deliver_to_all(cluster.new_id()).await, Ok(TENANTS));
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }

    assert_eq!(run.await.unwrap().failures().len(), 2);
    assert!(cluster.server.log().contains("statement_timeout = 80'"));
    for worker in &cluster.workers {
        assert!(worker.log().contains("lock_timeout = 80;"));
    }
    let status = cluster.status().await;
    let problems = status["problems"].as_array().unwrap();
    assert_eq!(problems.len(), 2, "{status}");
    for problem in problems {
        let remedy = problem["remedy"].as_str().unwrap();
        assert!(remedy.contains("schedule.lock_timeout"), "{problem}");
    }

    commit(update).await;
    let run = cluster.run().await;
    assert_eq!(run.done("create"), [NEW_PARTITION]);
    assert_eq!(run.done("drop"), [FIRST_PARTITION]);
}

#[tokio::test]
async fn a_longer_lock_timeout_lets_a_run_succeed_beside_consumers_that_never_pause() {
    let cluster = Cluster::with_inbox().await;
    add_status_column(&cluster).await;
    cluster.make_first_partition_due().await;
    let stop = CancellationToken::new();
    let mut consumers = JoinSet::new();
    for tenant in 0..10 {
        let consumer = consume(cluster.app.clone(), tenant, cluster.new_id(), stop.clone());
        consumers.spawn(consumer);
    }
    cluster
        .wait_for("select 1 from tenant_inbox having count(distinct tenant_id) = 10")
        .await;

    let run = cluster.inboxd(&["run", "--json"]);
    let run = run.config("schedule.lock_timeout = '10s'").run().await;

    stop.cancel();
    consumers.join_all().await;
    assert_eq!(run.failures(), [""; 0]);
    assert_eq!(run.done("create"), [NEW_PARTITION]);
    assert_eq!(run.done("drop"), [FIRST_PARTITION]);
}

/// Processes one message after the other, each in a transaction of 500 ms. None may fail.
async fn consume(database: Database, tenant: u64, first_id: Uuid, stop: CancellationToken) {
    let mut session = database.connect().await;
    // The consumers start at different times, so that their transactions always overlap.
    tokio::time::sleep(std::time::Duration::from_millis(50 * tenant)).await;
    for number in (0..1000).take_while(|_| !stop.is_cancelled()) {
        let id = Uuid::from_u128(first_id.as_u128() ^ number);
        let work = insert_and_update(tenant, id);
        let transaction = format!("begin; {work}; select pg_sleep(0.5); commit");
        attempt_on(&mut session, &transaction).await.unwrap();
    }
}

async fn add_status_column(cluster: &Cluster) {
    let add = "alter table tenant_inbox add status text";
    cluster.app.execute(add).await;
}

fn insert_and_update(tenant: u64, id: Uuid) -> String {
    format!(
        "{}; update tenant_inbox set status = 'done'
         where tenant_id = {tenant} and message_id = '{id}'",
        insert(tenant, id)
    )
}
