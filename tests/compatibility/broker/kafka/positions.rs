//! Where a group starts, and what happens if its offset leaves the log or the log is cut.

use sqlx::Executor;

use super::{
    forgotten::{Cut, elect_uncleanly},
    *,
};

/// librdkafka's background commit does not happen while a test runs.
async fn start_at_latest() -> Kafka {
    let mut broker = start().await;
    broker.config.set("auto.offset.reset", "latest");
    broker.config.set("auto.commit.interval.ms", "3600000");
    broker
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_wait_or_arrive_during_the_first_restart_of_a_group_are_processed() {
    let (broker, database) = (start_at_latest().await, prepared().await);
    broker
        .publish(&[message("before the group", "sound")])
        .await;
    let mut migration = database.connect().await;
    migration.execute("begin; lock work").await.unwrap();

    let first = consumer(&database.pool);
    let health = first.health();
    let script = async {
        let has_all = async || {
            broker
                .positions()
                .await
                .into_iter()
                .collect::<Option<Vec<_>>>()
        };
        eventually("a position in every partition", has_all).await;
        assert_eq!(count_warnings(&["starts at its end", &broker.prefix]), 3);
        // One key fills one partition, and leaves the others without a record.
        broker.publish(&numbered(0..1_500, 1)).await;
        let has_received = async || (health.waiting().messages >= 1_000).then_some(());
        eventually("a full prefetch", has_received).await;
    };
    first
        .run(broker.source().await, script, work)
        .await
        .unwrap();

    broker.publish(&numbered(1_500..1_530, 30)).await;
    migration.execute("commit").await.unwrap();
    consumer(&database.pool)
        .with_batches(100, Duration::from_millis(10))
        .run(broker.source().await, worked(&database, 1_530), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, 1_530).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_beyond_the_end_of_a_young_log_is_corrected_without_skipping_a_record() {
    let broker = start_at_latest().await;
    broker.send_all(0, 0..5).await;
    broker.commit(&[(0, 1_000_000)]).await;

    assert_eq!(replaced_logs::first_offset(&broker).await, Some(0));
    broker.committed(0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_that_has_left_the_log_causes_a_warning_that_says_what_is_skipped() {
    let cases = [
        ("latest", "skips to the end"),
        ("earliest", "continues with the oldest record"),
    ];
    for (reset, consequence) in cases {
        let mut broker = start().await;
        broker.config.set("auto.offset.reset", reset);
        broker.send_all(0, 0..10).await;
        broker.commit(&[(0, 2)]).await;
        broker.delete_records(0, 5).await;

        let source = connected(broker.source().await).await;
        let cause = "offset 2 is outside the log of partition 0";
        warned(&[consequence, cause, &broker.prefix]).await;
        source.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_without_an_offset_is_warned_if_records_have_been_deleted() {
    let broker = start().await;
    broker.send_all(0, 0..31).await;
    broker.delete_records(0, 30).await;

    assert_eq!(replaced_logs::first_offset(&broker).await, Some(30));
    let warning = ["has no offset", "has already deleted", &broker.prefix];
    assert_eq!(count_warnings(&warning), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reset_policy_can_have_the_prefix_of_a_topic_setting() {
    let mut broker = start().await;
    broker.config.set("topic.auto.offset.reset", "latest");
    broker.send_all(0, 0..5).await;

    let source = connected(broker.source().await).await;
    broker.committed(0, 5).await;
    source.close().await;
    assert_eq!(count_warnings(&["starts at its end", &broker.prefix]), 3);
}

#[tokio::test]
async fn without_a_reset_policy_a_group_that_has_no_offset_ends_the_run() {
    let (mut broker, database) = (start().await, prepared().await);
    broker.config.set("auto.offset.reset", "error");
    let error = refusal(consumer(&database.pool), broker.source().await).await;
    assert!(error.contains("AutoOffsetReset"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_by_position_do_not_repeat_after_the_log_was_cut() {
    let mut node = Node::single("");
    let (mut broker, database) = (start_at(node.port).await, prepared().await);
    broker.config.set("session.timeout.ms", "120000");
    broker.send_all(0, 0..20).await;
    let cut = Cut::at_end(&node, &broker);
    broker.send_all(0, 20..50).await;

    let script = async {
        broker.committed(0, 50).await;
        elect_uncleanly(&mut node, [&cut]);

        let producer = broker.direct.create().unwrap();
        for id in 50..90 {
            broker.send_with(&producer, 0, id, Some(b"sound")).await;
            if id == 50 {
                broker.committed(0, 21).await;
            }
        }
        worked(&database, 90).await;
    };
    let (inbox, pool) = (Inbox::new("inbox").unwrap(), database.pool.clone());
    Consumer::new("billing", inbox, pool, IdSource::position())
        .run(broker.source().await, script, work)
        .await
        .unwrap();
    assert_eq!(broker.positions().await[0], Some(60));
}
