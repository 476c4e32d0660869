//! `examples/kafka.rs`, run as its first lines say.

use super::*;

#[tokio::test]
async fn the_example_processes_a_stream_with_duplicates_once_although_it_is_restarted() {
    let mut broker = Kafka::new(SHARED.address());
    broker.prefix = "orders.".to_owned();
    for topic in ["web", "shop", DEAD_LETTERS] {
        broker.create_topic(topic, PARTITIONS, 1).await;
    }
    let database = prepared().await;
    let orders = "create table orders (customer text, cents bigint)";
    database.execute(orders).await;
    let order = |topic, id: usize| {
        let payload = format!(r#"{{"customer": "{}", "cents": {id}}}"#, id % 20);
        Delivery::new(topic, payload).with_header("event-id", id.to_string())
    };

    // The second process finds all orders of the first again, in the other topic.
    for (count, topic) in [(500, "web"), (1_000, "shop")] {
        let example = Child::example(&broker, &database);
        let orders: Vec<_> = (0..count).map(|id| order(topic, id)).collect();
        broker.publish(&orders[..count / 2]).await;
        broker.publish(&orders).await;
        let is_complete = format!("select from orders having count(distinct cents) = {count}");
        database.wait_for(&is_complete).await;
        example.terminate().await;
    }

    let _example = Child::example(&broker, &database);
    let malformed = Delivery::new("web", "{").with_header("event-id", "malformed");
    broker.publish(&[malformed]).await;
    let mut dead = connected(broker.source_of(DEAD_LETTERS, "web").await).await;
    assert_eq!(dead_letter(&mut dead).await.payload, b"{");
    dead.close().await;
    let rows: i64 = database.value("select count(*) from orders").await;
    assert_eq!(rows, 1_000);
}
