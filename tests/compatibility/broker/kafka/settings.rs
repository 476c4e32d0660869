//! Compression, lists of topics, TLS and SCRAM.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn every_compression_is_read_from_several_topics() {
    let (mut broker, database) = (start().await, prepared().await);
    broker.create_topic("refunds", PARTITIONS, 1).await;
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        let mut config = broker.direct.clone();
        broker.producer = config.set("compression.type", codec).create().unwrap();
        let messages = [QUEUE, "refunds"].map(|topic| {
            Delivery::new(topic, [0; 10_000]).with_header("event-id", format!("{topic} {codec}"))
        });
        broker.publish(&messages).await;
    }
    let topics = [QUEUE, "refunds"].map(|name| broker.topic(name));
    let source = KafkaSource::new(
        broker.config.config_map(),
        topics,
        broker.topic(DEAD_LETTERS),
    );
    consumer(&database.pool)
        .run(source, worked(&database, 8), work)
        .await
        .unwrap();
    assert_eq!(broker.unacknowledged().await, 4, "only `orders` is counted");
}

#[tokio::test]
async fn a_pattern_of_topics_is_refused() {
    let database = prepared().await;
    for pattern in ["^orders", "orders.*"] {
        let settings = [
            ("bootstrap.servers", "127.0.0.1:1"),
            ("group.id", "billing"),
        ];
        let source = KafkaSource::new(settings, [pattern], DEAD_LETTERS);
        let error = refusal(consumer(&database.pool), source).await;
        assert!(error.contains("patterns are not supported"), "{error}");
    }
}

#[tokio::test]
async fn a_client_id_that_would_break_the_statistics_is_refused() {
    let database = prepared().await;
    for id in [r"CORP\svc", r#""billing""#, "billing\n"] {
        let settings = [
            ("bootstrap.servers", "127.0.0.1:1"),
            ("group.id", "billing"),
            ("client.id", id),
        ];
        let source = KafkaSource::new(settings, [QUEUE], DEAD_LETTERS);
        let error = refusal(consumer(&database.pool), source).await;
        assert!(error.contains("client.id must not contain"), "{error}");
    }
}

/// A source that connects to a port with TLS. `config_map` would hide the secrets in `settings`.
#[cfg(feature = "kafka-tls")]
fn secure_source(broker: &Kafka, port: u16, settings: &[(&str, &str)]) -> KafkaSource {
    let address = format!("127.0.0.1:{port}");
    let authority = file("authority.crt");
    let mut all = broker.config.config_map();
    all.extend([
        ("bootstrap.servers", &*address),
        ("ssl.ca.location", &authority),
    ]);
    all.extend(settings.iter().copied());
    KafkaSource::new(all, [broker.topic(QUEUE)], broker.topic(DEAD_LETTERS))
}

#[cfg(feature = "kafka-tls")]
fn file(name: &str) -> String {
    SHARED.folder.join(name).display().to_string()
}

#[cfg(feature = "kafka-tls")]
#[tokio::test]
async fn scram_works_with_the_least_permissions_and_a_wrong_login_ends_the_run() {
    let (broker, database) = (start().await, prepared().await);
    let source = |change| {
        let settings = [
            ("security.protocol", "sasl_ssl"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.username", "billing"),
            ("sasl.password", node::PASSWORD),
            change,
        ];
        secure_source(&broker, SHARED.scram_port, &settings)
    };
    for (change, reason) in [
        (("sasl.password", "s3cret"), "invalid credentials"),
        (("sasl.pasword", "s3cret"), "sasl.pasword"),
        (("ssl.ca.location", "probe"), "certificate"),
        (("client.id", "without permissions"), "uthorization failed"),
    ] {
        let error = refusal(consumer(&database.pool), source(change)).await;
        assert!(
            error.contains(reason) && !error.contains("s3cret"),
            "{error}"
        );
    }

    let [queue, dead] = [QUEUE, DEAD_LETTERS].map(|name| broker.topic(name));
    for permission in [
        format!("--operation Read --topic {queue} --group {queue}"),
        format!("--operation Write --topic {dead}"),
    ] {
        broker.grant(&permission).await;
    }
    broker
        .publish(&[message(1, "sound"), message(2, "malformed")])
        .await;
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        broker.drained().await;
        harmless::stays_working(&health, harmless::DETECTION_TIME).await;
    };
    let source = source(("client.id", "billing"));
    consumer.run(source, script, work).await.unwrap();
    assert_worked_once_in_order(&database, 1).await;
    assert_eq!(count_warnings(&["DescribeConfigs", &dead]), 1);
}

#[cfg(feature = "kafka-tls")]
#[tokio::test]
async fn a_client_certificate_works_and_one_that_the_broker_refuses_ends_the_run() {
    let (broker, database) = (start().await, prepared().await);
    let source = |client: &str| {
        let [certificate, key] = ["crt", "key"].map(|kind| file(&format!("{client}.{kind}")));
        let settings = [
            ("security.protocol", "ssl"),
            ("ssl.certificate.location", &certificate),
            ("ssl.key.location", &key),
        ];
        secure_source(&broker, SHARED.tls_port, &settings)
    };
    let no_certificate = secure_source(&broker, SHARED.tls_port, &[("security.protocol", "ssl")]);
    for refused in [no_certificate, source("stranger"), source("expired")] {
        let error = refusal(consumer(&database.pool), refused).await;
        assert!(error.contains("a TLS certificate was refused"), "{error}");
    }

    broker.send_all(0, 0..1).await;
    consumer(&database.pool)
        .run(source("trusted"), worked(&database, 1), work)
        .await
        .unwrap();
}
