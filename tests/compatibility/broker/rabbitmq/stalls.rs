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

/// Adds a second voter to the queue, which never answers. The leader keeps running.
async fn lose_majority(broker: &Rabbit) {
    let leader = format!("{{'%2F_{}', node()}}", broker.queue(QUEUE));
    let add = format!("ra:add_member({leader}, {{missing, node()}})");
    evaluate(format!("{{ok, _, _}} = {add}.")).await;
}

async fn regain_majority(broker: &Rabbit) {
    let leader = format!("{{'%2F_{}', node()}}", broker.queue(QUEUE));
    let shrink = format!("ra_server_proc:force_shrink_members_to_current_member({leader})");
    evaluate(format!("ok = {shrink}.")).await;
}

async fn without_a_majority(broker: Rabbit, configure: fn(Consumer) -> Consumer) {
    let database = prepared().await;
    broker.publish(&numbered(0..40, 40)).await;
    let consumer = configure(consumer(&database.pool)).with_prefetch(10);
    let health = consumer.health();
    let is_lost = CancellationToken::new();
    let handler = async |transaction, delivery| {
        is_lost.cancelled().await;
        work(transaction, delivery).await
    };
    let script = async {
        let is_full = async || (health.waiting().messages == 10).then_some(());
        eventually("a full prefetch", is_full).await;
        lose_majority(&broker).await;
        is_lost.cancel();
        worked(&database, 10).await;
        let is_reported = paused(&health, "has 30 messages ready");
        timeout(Duration::from_secs(30), is_reported).await.unwrap();

        regain_majority(&broker).await;
        worked(&database, 40).await;
        working(&health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, handler).await.unwrap();
    assert_worked_once_in_order(&database, 40).await;
}

#[tokio::test]
async fn a_leader_without_its_majority_is_reported_until_the_queue_delivers_again() {
    tokio::join!(
        without_a_majority(start().await, |consumer| consumer),
        without_a_majority(start_ordered().await, |consumer| consumer.ordered_by(key))
    );
}

/// The proxy makes each check of the queue a real declaration, which the user may not make, as if
/// the broker were stricter.
async fn as_a_narrow_user() {
    let (broker, database) = (start().await, prepared().await);
    let source = broker.source_of_narrow_user().await;
    let queue = broker.queue(QUEUE);
    let [passive, active] = [1, 0].map(|flags| [queue.as_bytes(), &[flags]].concat());
    broker.proxy.replace_in_requests(passive, active);
    let messages = [message(0, "sound"), message(1, "malformed")];
    broker.publish(&messages).await;

    stays_working(consumer(&database.pool), source).await;
    assert_worked_once_in_order(&database, 1).await;
    assert_eq!(broker.declare(DEAD_LETTERS).await, 1);
}

/// Messages stay ready in the queue, while the handler is busy with the first of the prefetch.
async fn with_a_slow_handler(broker: Rabbit, configure: fn(Consumer) -> Consumer) {
    let database = prepared().await;
    // The first ones are small, so a limit in bytes leaves the large ones in the client's buffer.
    broker.publish(&numbered(0..2, 2)).await;
    let large: Vec<_> = (2..40).map(|id| message(id, &"x".repeat(400))).collect();
    broker.publish(&large).await;
    let consumer = configure(consumer(&database.pool))
        .with_prefetch(10)
        .with_timeout(10 * PATIENCE)
        .with_shutdown_timeout(Duration::ZERO);
    let health = consumer.health();
    let watch = never_pauses(&health, Duration::from_secs(120));
    let slow = async |_, _| pending::<anyhow::Result<()>>().await;
    let source = broker.source().await;
    consumer.run(source, watch, slow).await.unwrap();
}

/// Another program, with a higher priority than the library's, takes one message and keeps it.
async fn add_preferred_peer(broker: &Rabbit) -> lapin::Consumer {
    let channel = &broker.channel;
    channel.basic_qos(1, Default::default()).await.unwrap();
    let mut arguments = FieldTable::default();
    arguments.insert("x-priority".into(), 10_i32.into());
    let queue = broker.queue(QUEUE).into();
    let subscribe = channel.basic_consume(queue, "".into(), Default::default(), arguments);
    subscribe.await.unwrap()
}

/// The consumer has had a message before the peer comes. `share` is how many it gets in all.
async fn beside_a_preferred_peer(broker: Rabbit, share: usize) {
    let database = prepared().await;
    broker.publish(&numbered(0..1, 1)).await;
    let take_over = async {
        worked(&database, 1).await;
        let peer = add_preferred_peer(&broker).await;
        broker.answered_a_question().await;
        broker.publish(&numbered(1..10, 10)).await;
        peer
    };
    let source = broker.source().await;
    tokio::join!(stays_working(consumer(&database.pool), source), take_over);
    assert_worked_once_in_order(&database, share).await;
}

/// The consumer has had a message, but is the standby after it has connected again.
async fn as_a_former_active_consumer() {
    let (broker, database) = (start_ordered().await, prepared().await);
    let consumer = consumer(&database.pool).ordered_by(key);
    let health = consumer.health();
    let script = async {
        working(&health).await;
        let uri = uri(node().port);
        let peer = RabbitSource::new(uri, broker.queue(QUEUE), broker.queue(DEAD_LETTERS));
        let _peer = connected(peer.without_delivery_limit()).await;
        broker.publish(&numbered(0..1, 1)).await;
        worked(&database, 1).await;

        broker.proxy.cut();
        paused(&health, "").await;
        broker.publish(&numbered(1..10, 1)).await;
        broker.proxy.restore();
        never_pauses(&health, Duration::from_secs(120)).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
    assert_worked_once_in_order(&database, 1).await;
}

async fn with_a_message_that_waits_for_its_retry() {
    let (broker, database) = (start_ordered().await, prepared().await);
    broker.publish(&poison(0..1)).await;
    broker.publish(&numbered(0..20, 20)).await;
    let consumer = consumer(&database.pool)
        .ordered_by(key)
        .with_prefetch(10)
        .with_backoff(10 * PATIENCE, 10 * PATIENCE);
    stays_working(consumer, broker.source().await).await;
    assert_worked_once_in_order(&database, 20).await;
}

fn classic() -> (&'static str, AMQPValue) {
    ("x-queue-type", AMQPValue::LongString("classic".into()))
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
    let single_active = ("x-single-active-consumer", true.into());
    tokio::join!(
        empty(start().await),
        empty(start_with(&[classic()]).await),
        beside_peer(start().await, 1),
        beside_peer(start_ordered().await, 10),
        beside_peer(start_with(&[classic(), single_active]).await, 10),
        as_a_narrow_user()
    );
    assert_eq!(logged(&log, "will reconnect"), [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_handler_and_a_message_that_waits_for_its_retry_stay_working_for_two_minutes() {
    let unlimited = start_with(&[(DELIVERY_LIMIT, (-1_i32).into())]).await;
    tokio::join!(
        with_a_slow_handler(start().await, |consumer| consumer),
        with_a_slow_handler(start_ordered().await, |consumer| consumer.ordered_by(key)),
        with_a_slow_handler(unlimited, |consumer| consumer.with_prefetch_bytes(500)),
        with_a_message_that_waits_for_its_retry()
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_that_another_has_replaced_or_outranks_stays_working_for_two_minutes() {
    tokio::join!(
        beside_a_preferred_peer(start().await, 9),
        beside_a_preferred_peer(start_with(&[classic()]).await, 9),
        beside_a_preferred_peer(start_ordered().await, 1),
        as_a_former_active_consumer()
    );
}
