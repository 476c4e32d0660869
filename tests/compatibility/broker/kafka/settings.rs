//! Compression, several topics, TLS and SCRAM.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn every_compression_is_read_from_several_topics() {
    // The mock stores batches as they are sent.
    let (mut broker, database) = (start_mock().await, prepared().await);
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

#[cfg(feature = "kafka-tls")]
#[tokio::test]
async fn tls_and_scram_work_and_a_wrong_password_or_certificate_ends_the_run() {
    let (mut broker, database) = (start().await, prepared().await);
    broker
        .publish(&[message(1, "sound"), message(2, "malformed")])
        .await;
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let certificate = folder.path().join("certificate");
    let mut command = Command::new("python3");
    command.args(["-c", include_str!("gateway.py"), &port.to_string()]);
    command
        .arg(broker.config.get("bootstrap.servers").unwrap())
        .current_dir(&folder);
    let _gateway = Process::start(&mut command, folder, port);
    broker
        .config
        .set("bootstrap.servers", format!("127.0.0.1:{port}"))
        .set("security.protocol", "sasl_ssl")
        .set("ssl.ca.location", certificate.to_str().unwrap())
        .set("sasl.mechanism", "SCRAM-SHA-512")
        .set("sasl.username", "billing")
        .set("sasl.password", "right");
    let source = |setting, value| {
        // `config_map` hides the values of secrets.
        let mut settings = broker.config.config_map();
        settings.extend([("sasl.password", "right"), (setting, value)]);
        KafkaSource::new(settings, [QUEUE], DEAD_LETTERS)
    };
    for (setting, value, reason) in [
        ("sasl.password", "s3cret", "wrong password"),
        ("sasl.pasword", "s3cret", "sasl.pasword"),
        ("ssl.ca.location", "probe", "certificate"),
    ] {
        let source = source(setting, value);
        let error = refusal(consumer(&database.pool), source).await;
        assert!(
            error.contains(reason) && !error.contains("s3cret"),
            "{error}"
        );
    }
    consumer(&database.pool)
        .run(source("client.id", "billing"), broker.drained(), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, 1).await;
}
