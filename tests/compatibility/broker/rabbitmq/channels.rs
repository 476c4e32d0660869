//! A user who may open only a few channels. RabbitMQ closes a connection that opens one too many.

use super::*;

async fn limit_channels(broker: &Rabbit, channels: u32) {
    evaluate(format!(
        r#"User = <<"{}">>,
        Limits = #{{<<"max-channels">> => {channels}}},
        ok = rabbit_auth_backend_internal:set_user_limits(User, Limits, User)."#,
        broker.prefix
    ))
    .await;
}

#[tokio::test]
async fn one_channel_is_enough_to_consume_and_a_dead_letter_waits_for_a_second() {
    let (broker, database) = (start().await, prepared().await);
    let source = broker.source_of_narrow_user().await;
    limit_channels(&broker, 1).await;
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        working(&health).await;
        broker.answered_a_question().await;
        assert_eq!(broker.proxy.connections(), 1);

        let messages = [message(0, "sound"), message(1, "malformed")];
        broker.publish(&messages).await;
        worked(&database, 1).await;
        paused(&health, "number of channels").await;

        limit_channels(&broker, 2).await;
        let is_stored = async || (broker.declare(DEAD_LETTERS).await == 1).then_some(());
        eventually("the dead letter", is_stored).await;
        working(&health).await;
    };
    consumer.run(source, script, work).await.unwrap();
}

/// That happens in a rolling deployment, until the old process has stopped.
#[tokio::test]
async fn a_consumer_waits_while_another_process_has_the_last_channel() {
    let (broker, database) = (start().await, prepared().await);
    let source = broker.source_of_narrow_user().await;
    limit_channels(&broker, 1).await;
    let uri = uri(broker.port).replacen("guest", &broker.prefix, 1);
    let other = Connection::connect(&uri, Default::default()).await.unwrap();
    let channel = other.create_channel().await.unwrap();
    // The broker counts a channel a moment after it has opened it.
    evaluate(format!(
        r#"IsFull = fun(_) ->
            timer:sleep(100),
            rabbit_auth_backend_internal:is_over_channel_limit(<<"{}">>) =/= false
        end,
        true = lists:any(IsFull, lists:seq(1, 500))."#,
        broker.prefix
    ))
    .await;

    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        paused(&health, "number of channels").await;
        channel.close(200, "".into()).await.unwrap();
        working(&health).await;
    };
    consumer.run(source, script, work).await.unwrap();
}
