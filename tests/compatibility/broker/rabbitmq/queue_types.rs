//! The types of queues, other than the quorum queues of the remaining tests.

use super::*;

async fn start_of_type(name: &str) -> Rabbit {
    start_with(&[("x-queue-type", AMQPValue::LongString(name.into()))]).await
}

#[tokio::test]
async fn a_stream_is_refused_at_the_start() {
    let (broker, database) = (start_of_type("stream").await, prepared().await);
    let error = refusal(consumer(&database.pool), broker.source().await).await;
    assert!(error.contains("is a stream"), "{error}");
}

#[tokio::test]
async fn a_classic_queue_works_even_with_a_message_that_was_copied_from_a_stream() {
    let (broker, database) = (start_of_type("classic").await, prepared().await);
    let copied = message(1, "sound").with_header("x-stream-offset", "7");
    broker.publish(&[copied]).await;
    let run = consumer(&database.pool).run(broker.source().await, worked(&database, 1), work);
    run.await.unwrap();
}

/// The first message waits through a restart, which a classic queue marks as a redelivery.
#[tokio::test]
async fn the_delivery_count_of_an_earlier_queue_causes_no_dead_letter() {
    for queue_type in ["classic", "quorum"] {
        let (broker, database) = (start_of_type(queue_type).await, prepared().await);
        for id in ["0", "1"] {
            let mut headers = FieldTable::default();
            headers.insert("event-id".into(), AMQPValue::LongString(id.into()));
            headers.insert("x-delivery-count".into(), AMQPValue::LongLongInt(16));
            let properties = BasicProperties::default().with_headers(headers);
            let (channel, queue) = (&broker.channel, broker.queue(QUEUE).into());
            let sent = channel.basic_publish("".into(), queue, Default::default(), b"", properties);
            assert!(sent.await.unwrap().await.unwrap().is_ack());
        }

        let postpone_first = async |transaction, delivery: Delivery| match delivery.id == "0" {
            true => Err(Failure::retry_after(10 * PATIENCE, "not yet").into()),
            false => work(transaction, delivery).await,
        };
        consumer(&database.pool)
            .run(broker.source().await, worked(&database, 1), postpone_first)
            .await
            .unwrap();
        let run = consumer(&database.pool).run(broker.source().await, worked(&database, 2), work);
        run.await.unwrap();
        assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
    }
}
