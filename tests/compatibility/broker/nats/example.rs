//! `examples/nats.rs`, run as its first lines say.

use super::*;

#[tokio::test]
async fn the_example_processes_each_order_once_although_it_is_restarted() {
    let broker = without_proxy().await;
    let context = &broker.context;
    let config = pull::Config {
        durable_name: Some("billing".to_owned()),
        ..Default::default()
    };
    let creation = context.create_consumer_on_stream(config, QUEUE);
    creation.await.unwrap();

    let publish = async |id: String, order: String| {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Msg-Id", id);
        // Within its duplicate window, the stream itself would drop a repeated id.
        eventually("a stored order", async || {
            let sent = context.publish_with_headers(QUEUE, headers.clone(), order.clone().into());
            (!sent.await.unwrap().await.unwrap().duplicate).then_some(())
        })
        .await;
    };
    let address = ("NATS_URL", format!("127.0.0.1:{}", broker.port));
    examples::assert_each_order_is_written_once("nats", address, publish).await;
}
