//! Inboxes with the guard trigger, which must stay ordinary tables of the coordinator.

use crate::{
    cluster::Cluster,
    support::scenario::{attempt, insert},
};

#[tokio::test]
async fn a_local_inbox_shares_a_transaction_with_a_distributed_table_which_adopt_refuses() {
    let cluster = Cluster::empty().await;
    let orders = "create table orders (id int primary key);
                  select create_distributed_table('orders', 'id')";
    cluster.app.execute(orders).await;
    let refusal = cluster
        .inboxd(&["adopt", "--yes", "--inbox=orders"])
        .run()
        .await;
    assert_ne!(refusal.code, Some(0));
    assert!(format!("{refusal:?}").contains("Citus distributes the table"));

    cluster.ok(&["init"]).await;
    let delivery = format!("{}; insert into orders values (1), (2), (3)", insert(1));
    drop(cluster.open_transaction(&delivery).await);
    assert_eq!(attempt(&cluster.app, &delivery).await, Ok(4));
    cluster.live_days(2).await;

    assert_eq!(cluster.deliver(1).await, Ok(0));
    assert_eq!(cluster.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_foreign_key_from_a_local_inbox_to_a_reference_table_is_named_and_can_be_taken_back() {
    let cluster = Cluster::empty().await;
    cluster.ok(&["init", "--ahead=2"]).await;
    assert_eq!(cluster.deliver(1).await, Ok(1));
    cluster.live_days(1).await;
    for statement in [
        "create table topics (name varchar(255) primary key)",
        "select create_reference_table('topics')",
        "insert into topics values ('test')",
        "alter table inbox add constraint known_topic foreign key (topic) references topics",
    ] {
        cluster.app.execute(statement).await;
    }

    let status = cluster.status().await;
    assert_eq!(status["status"], "failing");
    let remedy = status["problems"][0]["remedy"].as_str().unwrap();
    assert!(remedy.contains("foreign key known_topic"), "{status}");
    let refusal = cluster
        .inboxd(&["adopt", "--yes", "--inbox=inbox"])
        .run()
        .await;
    assert_ne!(refusal.code, Some(0));
    assert!(format!("{refusal:?}").contains("foreign key known_topic"));

    let drop_key = "alter table inbox drop constraint known_topic";
    cluster.app.execute(drop_key).await;
    cluster.ok(&["adopt", "--yes", "--inbox=inbox"]).await;
    cluster.live_days(1).await;
    assert_eq!(cluster.deliver(1).await, Ok(0));
    assert_eq!(cluster.problems().await, [""; 0]);
}
