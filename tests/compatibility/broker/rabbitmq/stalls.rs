//! A consumer that is connected and gets no message is `Paused` only if something is wrong.

use super::*;
use crate::support::ServerSide;

/// Stops or restarts the queue's only member. Without it, the queue has no leader.
async fn control_leader(broker: &Rabbit, function: &str) {
    let member = format!("{{'%2F_{}', node()}}", broker.queue(QUEUE));
    evaluate(format!("ok = ra:{function}(quorum_queues, {member}).")).await;
}

async fn without_a_leader() {
    let (broker, database) = (start().await, prepared().await);
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        working(&health).await;
        control_leader(&broker, "stop_server").await;
        paused(&health, "has no leader").await;
        control_leader(&broker, "restart_server").await;
        working(&health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

async fn with_a_silent_connection() {
    let (broker, database) = (start().await, prepared().await);
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        working(&health).await;
        broker.proxy.silence(ServerSide::Closed);
        paused(&health, "RabbitMQ does not respond").await;

        broker.proxy.cut();
        let is_noticed = async || (broker.proxy.connections() > 1).then_some(());
        eventually("a new connection", is_noticed).await;
        broker.proxy.restore();
        working(&health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

#[tokio::test]
async fn a_queue_without_a_leader_and_a_silent_connection_are_reported_until_they_recover() {
    tokio::join!(without_a_leader(), with_a_silent_connection());
}

/// The user has the permissions that `docs/rabbitmq.md` lists. The proxy makes each check of the
/// queue a real declaration, which that user may not make, as if the broker were stricter.
async fn as_a_narrow_user() {
    let (broker, database) = (start().await, prepared().await);
    let user = &broker.prefix;
    evaluate(format!(
        r#"User = <<"{user}">>,
        ok = rabbit_auth_backend_internal:add_user(User, <<"guest">>, User),
        ok = rabbit_auth_backend_internal:set_permissions(
            User, <<"/">>, <<"^$">>, <<"^amq.default$">>, <<"^{user}.(orders|dead)$">>, User)."#
    ))
    .await;
    let [queue, dead] = [QUEUE, DEAD_LETTERS].map(|name| broker.queue(name));
    let [passive, active] = [1, 0].map(|flags| [queue.as_bytes(), &[flags]].concat());
    broker.proxy.replace_in_requests(passive, active);
    let messages = [message(0, "sound"), message(1, "malformed")];
    broker.publish(&messages).await;

    let uri = uri(broker.port).replacen("guest", user, 1);
    let source = RabbitSource::new(uri, queue, dead);
    stays_working(consumer(&database.pool), source).await;
    assert_worked_once_in_order(&database, 1).await;
    assert_eq!(broker.declare(DEAD_LETTERS).await, 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_empty_queue_a_standby_a_slow_peer_and_a_narrow_user_stay_working_for_two_minutes() {
    let (log, _capturing) = capture_log();
    let empty = async |broker: Rabbit| {
        let database = prepared().await;
        stays_working(consumer(&database.pool), broker.source().await).await;
    };
    // The peer holds a message. As a single active consumer, it also leaves the others waiting.
    let beside_peer = async |broker: Rabbit, messages| {
        let database = prepared().await;
        let _peer = connected(broker.source().await).await;
        broker.publish(&numbered(0..messages, 1)).await;
        stays_working(consumer(&database.pool), broker.source().await).await;
        assert_worked_once_in_order(&database, 0).await;
    };
    let classic = [("x-queue-type", AMQPValue::LongString("classic".into()))];
    tokio::join!(
        empty(start().await),
        empty(start_with(&classic).await),
        beside_peer(start().await, 1),
        beside_peer(start_ordered().await, 10),
        as_a_narrow_user()
    );
    assert_eq!(logged(&log, "will reconnect"), [""; 0]);
}
