//! Outages of a part of the cluster, which librdkafka waits out without returning an error.

use rdkafka::{
    mocking::MockCoordinator,
    types::{RDKafkaApiKey as Request, RDKafkaRespErr as Answer},
};
use tokio::sync::Barrier;

use super::{
    commits::{OTHER_TOPIC, commit_with, format_4, metadata},
    replaced_logs::{in_minutes, member_at_25},
    *,
};

/// More answers than a test can use up.
const MANY: usize = 10_000;

/// Starts a consumer, and runs the script once it has committed an offset in partition 0.
async fn while_consuming(broker: &Kafka, script: impl AsyncFnOnce(&Database, &Health)) {
    let database = prepared().await;
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        broker.send(0, "first", Some(b"sound")).await;
        broker.drained().await;
        script(&database, &health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_broker_is_reported_until_it_answers_again() {
    // Otherwise the broker would declare itself dead when it wakes up, and list no broker at all.
    // `other_brokers.rs` tests that.
    let node = Node::single("broker.session.timeout.ms=600000");
    let (short_session, mut long_session) = (start_at(node.port).await, start_at(node.port).await);
    // Only the first member loses its partitions, and has none left to ask about.
    long_session.config.set("session.timeout.ms", "300000");

    let both = Barrier::new(2);
    let script = async |broker: &Kafka, cause: &str, database: &Database, health: &Health| {
        if both.wait().await.is_leader() {
            node.signal("STOP");
        }
        paused(health, cause).await;
        for _ in 0..100 {
            sleep(Duration::from_millis(100)).await;
            assert_ne!(health.status(), Status::Working);
        }

        if both.wait().await.is_leader() {
            node.signal("CONT");
        }
        broker.send(0, "second", Some(b"sound")).await;
        worked(database, 2).await;
        working(health).await;
    };
    let cases = [
        (&short_session, "broker"),
        (&long_session, "does not answer"),
    ];
    let runs = cases.map(|(broker, cause)| {
        while_consuming(broker, async move |database, health| {
            script(broker, cause, database, health).await;
        })
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_with_a_lower_leader_epoch_is_read() {
    let mut node = Node::single("");
    let (mut recent, mut old) = (start_at(node.port).await, start_at(node.port).await);
    let rejoining = start_at(node.port).await;
    // A restart raises the leader epoch, which the new topic then does not reach.
    node.stop();
    node.start();

    let is_read = async |broker: &mut Kafka, minutes| {
        let database = prepared().await;
        let member = member_at_25(broker, &database).await;
        member.signal("STOP");
        broker.create_again().await;
        broker.send_stamped(25..60, in_minutes(minutes)).await;
        member.signal("CONT");
        worked(&database, 60).await;
        member.reports("Working").await;
        assert_worked_once_in_order(&database, 60).await;
    };
    // A member that has lost its partition has no position to check, but keeps its client.
    let is_read_after_a_rejoin = async {
        let database = prepared().await;
        rejoining.send_stamped(0..25, in_minutes(-1)).await;
        let member = Child::member(&rejoining, &database);
        rejoining.committed(0, 25).await;
        member.signal("STOP");
        rejoining.create_again().await;
        rejoining.send_stamped(25..60, in_minutes(0)).await;
        rejoining.commit(&[(0, 0)]).await;
        member.signal("CONT");
        worked(&database, 60).await;
        member.reports("Working").await;
    };
    tokio::join!(
        is_read(&mut recent, 0),
        is_read(&mut old, -120),
        is_read_after_a_rejoin
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_of_the_log_that_fails_is_reported_and_holds_up_no_record() {
    let (broker, cluster) = start_mock();
    broker.commit(&[(0, 0), (1, 0), (2, 0)]).await;
    let refusal = Answer::RD_KAFKA_RESP_ERR_UNKNOWN;
    cluster.request_errors(Request::ListOffsets, &[refusal; MANY]);
    while_consuming(&broker, async |_, health| {
        paused(health, "does not answer").await;
        cluster.clear_request_errors(Request::ListOffsets);
        working(health).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_whose_first_survey_fails_starts_without_a_new_client() {
    let ((broker, cluster), database) = (start_mock(), prepared().await);
    broker.send_all(0, 0..20).await;
    cluster.request_errors(
        Request::ListOffsets,
        &[Answer::RD_KAFKA_RESP_ERR_UNKNOWN; MANY],
    );
    let member = Child::member(&broker, &database);
    member.reports("does not answer").await;

    cluster.clear_request_errors(Request::ListOffsets);
    broker.committed(0, 20).await;
    assert_worked_once_in_order(&database, 20).await;
    assert!(!member.output().contains("replaces its"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topics_id_still_counts_if_the_first_attempt_to_read_it_or_to_survey_the_log_fails() {
    for request in [Request::OffsetFetch, Request::ListOffsets] {
        let ((broker, cluster), database) = (start_mock(), prepared().await);
        broker.send_all(0, 0..20).await;
        commit_with(&broker, 20, &format_4(&broker, OTHER_TOPIC).await).await;
        cluster.request_errors(request, &[Answer::RD_KAFKA_RESP_ERR_UNKNOWN; 2]);

        consumer(&database.pool)
            .run(broker.source().await, worked(&database, 20), work)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_answers_too_late_does_not_keep_the_other_logs_from_their_check() {
    let cluster = MockCluster::new(2).unwrap();
    let mut broker = Kafka::new(cluster.bootstrap_servers());
    broker.config.set("auto.offset.reset", "latest");
    broker.config.set("session.timeout.ms", "120000");
    let topic = broker.topic(QUEUE);
    for name in [&topic, &broker.topic(DEAD_LETTERS)] {
        cluster.create_topic(name, PARTITIONS, 2).unwrap();
    }
    for (partition, leader) in [(0, 1), (1, 2), (2, 2)] {
        cluster
            .partition_leader(&topic, partition, Some(leader))
            .unwrap();
    }
    let group = MockCoordinator::Group(topic.clone());
    cluster.coordinator(group, 1).unwrap();

    // Only a check commits the start of a partition without records.
    cluster.request_errors(
        Request::ListOffsets,
        &[Answer::RD_KAFKA_RESP_ERR_UNKNOWN; MANY],
    );
    let source = connected(broker.source().await).await;
    warned(&["starts at its end", &broker.prefix]).await;
    cluster
        .broker_round_trip_time(2, Duration::from_secs(6))
        .unwrap();
    cluster.clear_request_errors(Request::ListOffsets);
    broker.committed(0, 0).await;
    cluster.broker_round_trip_time(2, Duration::ZERO).unwrap();
    source.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_without_a_coordinator_is_reported_until_it_has_one_again() {
    let (broker, cluster) = start_mock();
    while_consuming(&broker, async |database, health| {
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
    let (broker, cluster) = start_mock();
    // In later versions, the mock crashes when it answers a fetch of a partition without a leader.
    cluster
        .apiversion(Request::Fetch, Some(0), Some(11))
        .unwrap();
    let topic = broker.topic(QUEUE);
    while_consuming(&broker, async |database, health| {
        cluster.partition_leader(&topic, 2, None).unwrap();
        paused(
            health,
            &format!("partition 2 of the Kafka topic {topic:?} has no"),
        )
        .await;
        warned(&["partition 2", "no reachable leader"]).await;
        broker.send(0, "second", Some(b"sound")).await;
        worked(database, 2).await;

        cluster.partition_leader(&topic, 2, Some(1)).unwrap();
        working(health).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_that_fail_are_logged_and_reported_until_one_succeeds() {
    let (broker, cluster) = start_mock();
    while_consuming(&broker, async |_, health| {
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

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_waits_for_the_coordinator_holds_up_no_partition() {
    let (mut broker, cluster) = start_mock();
    // A commit waits for this long, which is longer than a test waits.
    broker.config.set("session.timeout.ms", "300000");
    while_consuming(&broker, async |database, health| {
        let unavailable = Answer::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE;
        cluster.request_errors(Request::FindCoordinator, &[unavailable; MANY]);
        cluster.request_errors(Request::Heartbeat, &[unavailable]);
        paused(health, "coordinator").await;

        // The first record of a partition causes a commit.
        broker.send_all(1, 0..1).await;
        worked(database, 2).await;
        broker.send_all(0, 1..2).await;
        worked(database, 3).await;
        cluster.clear_request_errors(Request::FindCoordinator);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_moves_the_position_back_is_repeated_until_it_succeeds() {
    let (broker, cluster) = start_mock();
    broker.commit(&[(0, 50)]).await;
    let script = async {
        let waits = async || metadata(&broker).await.contains("unproven").then_some(());
        eventually("the wait for the first record", waits).await;
        let refusal = Answer::RD_KAFKA_RESP_ERR_INVALID_COMMIT_OFFSET_SIZE;
        cluster.request_errors(Request::OffsetCommit, &[refusal; 5]);
        broker.send_all(0, 0..20).await;
        broker.committed(0, 20).await;
    };
    consumer(&prepared().await.pool)
        .run(broker.source().await, script, work)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_clients_that_do_not_help_are_reported_until_one_does() {
    let ((mut broker, cluster), database) = (start_mock(), prepared().await);
    // The mock lets each rebalance last almost this long.
    broker.config.set("session.timeout.ms", "3000");
    broker.send_all(0, 0..1).await;
    let refusal = Answer::RD_KAFKA_RESP_ERR_UNKNOWN;
    cluster.request_errors(Request::OffsetFetch, &[refusal; MANY]);

    let member = Child::member(&broker, &database);
    member.reports("keeps replacing its Kafka client").await;
    cluster.clear_request_errors(Request::OffsetFetch);
    worked(&database, 1).await;
    member.reports("Working").await;
}
