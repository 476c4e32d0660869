//! Outages of a part of the cluster, which librdkafka waits out without returning an error.

use rdkafka::types::{RDKafkaApiKey as Request, RDKafkaRespErr as Answer};

use super::*;

/// More answers than a test can use up.
const MANY: usize = 10_000;

/// Starts a consumer, and runs the script once it has committed an offset in partition 0.
async fn while_consuming(script: impl AsyncFnOnce(&Kafka, &Database, &Health)) {
    let (broker, database) = (start_mock().await, prepared().await);
    // In later versions, the mock crashes when it answers a fetch of a partition without a leader.
    let (cluster, _) = broker.mock();
    cluster
        .apiversion(Request::Fetch, Some(0), Some(11))
        .unwrap();

    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        broker.send(0, "first", Some(b"sound")).await;
        broker.drained().await;
        script(&broker, &database, &health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_without_a_coordinator_is_reported_until_it_has_one_again() {
    while_consuming(async |broker, database, health| {
        let (cluster, _) = broker.mock();
        let unavailable = Answer::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE;
        cluster.request_errors(Request::FindCoordinator, &[unavailable; MANY]);
        cluster.request_errors(Request::Heartbeat, &[unavailable]);
        let cause = "the coordinator of the Kafka consumer group is unavailable";
        paused(health, cause).await;
        warned(&[cause]).await;

        cluster.clear_request_errors(Request::FindCoordinator);
        broker.send(0, "second", Some(b"sound")).await;
        worked(database, 2).await;
        working(health).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_without_a_leader_is_reported_while_the_others_are_consumed() {
    while_consuming(async |broker, database, health| {
        let (cluster, _) = broker.mock();
        cluster.partition_leader(QUEUE, 2, None).unwrap();
        paused(health, "partition 2 of the Kafka topic \"orders\" has no").await;
        warned(&["partition 2", "no reachable leader"]).await;
        broker.send(0, "second", Some(b"sound")).await;
        worked(database, 2).await;

        cluster.partition_leader(QUEUE, 2, Some(1)).unwrap();
        working(health).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_that_fail_are_logged_and_reported_until_one_succeeds() {
    while_consuming(async |broker, _, health| {
        let (cluster, _) = broker.mock();
        let refusal = Answer::RD_KAFKA_RESP_ERR_INVALID_COMMIT_OFFSET_SIZE;
        cluster.request_errors(Request::OffsetCommit, &[refusal; MANY]);
        broker.send(0, "second", Some(b"sound")).await;
        warned(&["could not commit Kafka offsets", "InvalidCommitOffsetSize"]).await;
        paused(health, "cannot commit its Kafka offsets").await;

        cluster.clear_request_errors(Request::OffsetCommit);
        broker.drained().await;
        working(health).await;
    })
    .await;
}
