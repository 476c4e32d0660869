//! Partitions that change hands, and those that must not.

use std::collections::HashSet;

use super::*;

/// More in each partition than a consumer takes in while its handlers are busy.
const BACKLOG: usize = 4_500;

async fn start_with_backlog() -> Kafka {
    let mut broker = start().await;
    broker.config.set("max.poll.interval.ms", "3000");
    broker.publish(&numbered(0..BACKLOG, BACKLOG)).await;
    broker
}

#[tokio::test]
async fn handlers_that_take_long_do_not_cost_a_member_its_partitions() {
    let broker = start_with_backlog().await;
    let mut source = connected(broker.source().await).await;
    let mut positions = HashSet::new();
    for number in 0..BACKLOG {
        let delivery = receive(&mut source, PATIENCE).await.expect("a message");
        assert!(
            positions.insert(delivery.position),
            "delivered again, after {number} others"
        );
        if number == 0 {
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    }
    source.close().await;
    assert_eq!(broker.unacknowledged().await, 0);
}

#[tokio::test]
async fn a_partition_that_was_paused_when_it_left_is_consumed_when_it_comes_back() {
    let broker = start_with_backlog().await;
    let mut first = connected(broker.source().await).await;
    let mut positions = HashSet::new();
    positions.extend(receive(&mut first, PATIENCE).await.unwrap().position);
    tokio::time::sleep(Duration::from_secs(2)).await; // until it is paused
    let mut second = connected(broker.source().await).await;
    receive(&mut second, PATIENCE)
        .await
        .expect("a message of a partition that has left the first");
    while let Some(delivery) = receive(&mut first, Duration::from_secs(2)).await {
        positions.extend(delivery.position);
    }
    assert!(positions.len() < BACKLOG);
    second.close().await;
    while positions.len() < BACKLOG - 1 {
        positions.extend(
            receive(&mut first, PATIENCE)
                .await
                .expect("the messages of that partition")
                .position,
        );
    }
}

#[tokio::test]
async fn waiting_messages_of_a_revoked_partition_are_dropped() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&numbered(0..30, 30)).await;
    let (started, go_on) = (CancellationToken::new(), CancellationToken::new());
    let handled = std::sync::Mutex::new(Vec::new());
    let handler = async |transaction, delivery: Delivery| {
        if started.is_cancelled() {
            handled
                .lock()
                .unwrap()
                .push(delivery.position.clone().unwrap());
        }
        started.cancel();
        go_on.cancelled().await;
        work(transaction, delivery).await
    };
    let take_over = async {
        started.cancelled().await;
        let mut second = connected(broker.source().await).await;
        let mut taken = vec![receive(&mut second, PATIENCE).await.unwrap()];
        go_on.cancel();
        eventually("all messages", async || {
            taken.extend(receive(&mut second, Duration::from_millis(200)).await);
            (broker.unacknowledged().await == 0).then_some(())
        })
        .await;
        for position in taken.into_iter().filter_map(|delivery| delivery.position) {
            assert!(!handled.lock().unwrap().contains(&position), "{position}");
        }
        second.close().await;
    };
    let first = consumer(&database.pool).with_concurrency(1);
    first
        .run(broker.source().await, take_over, handler)
        .await
        .unwrap();
}
