//! Compression, several topics, TLS and SCRAM.

use super::*;

#[tokio::test]
async fn every_compression_is_read_from_several_topics() {
    // The mock stores batches as they are sent.
    let (mut broker, database) = (start_mock(), prepared().await);
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        let mut config = broker.config.clone();
        broker.producer = config.set("compression.type", codec).create().unwrap();
        let messages = [QUEUE, "refunds"].map(|topic| {
            Delivery::new(topic, [0; 10_000]).with_header("event-id", format!("{topic} {codec}"))
        });
        broker.publish(&messages).await;
    }
    let source = KafkaSource::new(broker.config.config_map(), [QUEUE, "refunds"], DEAD_LETTERS);
    consumer(&database.pool)
        .run(source, worked(&database, 8), work)
        .await
        .unwrap();
    assert_eq!(broker.unacknowledged().await, 4, "only `orders` is counted");
}
