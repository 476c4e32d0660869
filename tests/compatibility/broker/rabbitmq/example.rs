//! `examples/rabbitmq.rs`, run as its first lines say.

use super::*;

#[tokio::test]
async fn the_example_processes_each_order_once_although_it_is_restarted() {
    let broker = without_proxy().await;
    let publish = async |id: String, order: String| {
        let properties = BasicProperties::default().with_message_id(id.into());
        let sent = broker.channel.basic_publish(
            "".into(),
            QUEUE.into(),
            Default::default(),
            order.as_bytes(),
            properties,
        );
        assert!(sent.await.unwrap().await.unwrap().is_ack());
    };
    let address = ("AMQP_URL", uri(broker.port));
    examples::assert_each_order_is_written_once("rabbitmq", address, publish).await;
}
