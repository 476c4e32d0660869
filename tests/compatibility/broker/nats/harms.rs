//! Settings and messages with which a consumer could lose a message, or a part of one.

use super::*;

#[tokio::test]
async fn a_consumer_that_is_not_durable_or_gets_no_payloads_is_refused() {
    let (broker, database) = (start_newest().await, prepared().await);
    broker.publish(&numbered(0..1, 1)).await;
    let temporary = json!({ "name": "worker", "inactive_threshold": 600_000_000_000_u64 });
    let without_payloads = json!({ "durable_name": "worker", "headers_only": true });
    for (config, reason) in [
        (temporary, "not durable"),
        (without_payloads, "headers_only"),
    ] {
        broker.replace_consumer(config).await;
        let error = refusal(consumer(&database.pool), broker.source().await).await;
        assert!(error.contains(reason), "{error}");
        assert_eq!(broker.unacknowledged().await, 1);
    }
}

#[tokio::test]
async fn a_durable_consumer_that_can_expire_gets_a_warning() {
    let (broker, (log, _capturing)) = (start_newest().await, capture_log());
    connected(broker.source().await).await.close().await;
    assert_eq!(logged(&log, "inactive_threshold").len(), 0);

    let config = json!({ "durable_name": "worker", "inactive_threshold": 600_000_000_000_u64 });
    broker.replace_consumer(config).await;
    connected(broker.source().await).await;
    assert_eq!(logged(&log, "inactive_threshold").len(), 1);
}

#[tokio::test]
async fn a_message_whose_subject_breaks_the_connection_is_named_and_no_other_is_lost() {
    let (broker, database) = (start_newest().await, prepared().await);
    let config = json!({ "durable_name": "worker", "ack_wait": 2_000_000_000 });
    broker.replace_consumer(config).await;
    broker.publish(&numbered(0..3, 20)).await;
    let headers = HeaderMap::from_iter([("event-id".parse().unwrap(), "3".parse().unwrap())]);
    let publish =
        broker
            .context
            .publish_with_headers("orders.New\u{a0}York", headers, "sound".into());
    publish.await.unwrap().await.unwrap();
    broker.publish(&numbered(4..20, 20)).await;

    let error = refusal(consumer(&database.pool), broker.source().await).await;
    assert!(error.contains("nats stream rmm orders 4"), "{error}");
    broker.remove(4).await;
    let run = consumer(&database.pool).run(broker.source().await, worked(&database, 19), work);
    run.await.unwrap();
    assert_worked_once_in_order(&database, 19).await;
}

#[tokio::test]
async fn a_message_that_is_read_from_the_stream_keeps_each_value_of_a_header() {
    let broker = start_newest().await;
    let with_tags = ["a", "b: c", "d"]
        .into_iter()
        .fold(message(0, "sound"), |it, tag| it.with_header("tag", tag));
    broker.publish(&[with_tags, message(1, "sound")]).await;

    // The first source keeps the message, as a killed process does.
    let mut demand = Demand::default();
    (demand.prefetch, demand.is_ordered) = (1, true);
    for mut source in [broker.source().await, broker.source().await] {
        source.connect(demand).await.unwrap();
        let headers = first_message(&mut source).await.delivery.headers;
        let tags = headers.iter().filter(|(name, _)| name == "tag");
        let tags: Vec<_> = tags.map(|(_, tag)| str::from_utf8(tag).unwrap()).collect();
        assert_eq!(tags, ["a", "b: c", "d"]);
    }
}

/// With a prefetch of 1, no pull request is open that the server could end.
#[tokio::test]
async fn the_receipt_of_a_recreated_stream_does_not_acknowledge_another_message() {
    let case = async |prefetch| {
        let broker = start_newest().await;
        broker.publish(&[message("old", "sound")]).await;
        let mut demand = Demand::default();
        demand.prefetch = prefetch;
        let mut source = broker.source().await;
        source.connect(demand).await.unwrap();
        let old = first_message(&mut source).await.receipt;

        broker.context.delete_stream(QUEUE).await.unwrap();
        create_stream(&broker.context, QUEUE, 10 * PATIENCE).await;
        eventually("the revocation", async || old.is_revoked().then_some(())).await;
        broker.publish(&[message("new", "sound")]).await;
        let mut peer = connected(broker.source().await).await;
        first_message(&mut peer).await;

        let _refused = old.ack().await;
        // This returns the old message's sequence number, after any ack on the same connection.
        source.close().await;
        let again = first_message(&mut peer).await.delivery;
        assert_eq!(again.header("event-id"), Some("new"));
    };
    tokio::join!(case(1), case(10));
}
