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
