//! A consumer that is connected and gets no message is `Paused` only if something is wrong.

use super::*;

/// The user `narrow` has exactly the permissions that `docs/nats.md` lists.
fn users() -> String {
    let section = crate::support::docs::section("nats.md", "Permissions");
    let mut subjects = vec![DEAD_LETTERS.to_owned()];
    for subject in section.split('`').filter(|text| text.starts_with("$JS.")) {
        let subject = subject.replace("<stream>", QUEUE);
        let subject = subject.replace("<consumer>", "worker");
        subjects.push(subject.replace("<dead-letter-stream>", DEAD_LETTERS));
    }
    // These allow only the acks of servers before 2.16.
    let mut outdated = subjects.clone();
    outdated.retain(|subject| !subject.starts_with("$JS.ACK.*"));
    let user = |name, subjects| {
        let permissions = json!({ "publish": subjects, "subscribe": "_INBOX.>" });
        json!({ "user": name, "password": name, "permissions": permissions })
    };
    let admin = json!({ "user": "admin", "password": "admin" });
    let users = [admin, user("narrow", subjects), user("outdated", outdated)];
    let settings = json!({
        "no_auth_user": "admin",
        "authorization": { "users": users },
        "feature_flags": { "js_ack_fc_v2": true },
    });
    format!("{settings:#}")
}

async fn start_with_users(ack_wait: Duration) -> Nats {
    start_program(NEWEST, &users(), ack_wait).await
}

async fn source_of_user(broker: &Nats, user: &str) -> NatsSource {
    let options = async_nats::ConnectOptions::with_user_and_password(user.into(), user.into());
    let client = options.connect(format!("127.0.0.1:{}", broker.port));
    let context = jetstream::new(client.await.unwrap());
    NatsSource::new(context, QUEUE, "worker", DEAD_LETTERS)
}

/// Redeliveries arrive more often than the source asks, and must not count as progress.
async fn with_refused_acks() {
    let broker = start_with_users(Duration::from_secs(2)).await;
    let database = prepared().await;
    broker.publish(&numbered(0..10, 10)).await;
    let refused = consumer(&database.pool);
    let health = refused.health();
    let script = paused(&health, "publish to $JS.ACK.orders.worker.>");
    let source = source_of_user(&broker, "outdated").await;
    refused.run(source, script, work).await.unwrap();

    let source = source_of_user(&broker, "narrow").await;
    let run = consumer(&database.pool).run(source, broker.drained(), work);
    run.await.unwrap();
    assert_worked_once_in_order(&database, 10).await;
}

async fn with_a_pause() {
    let (broker, database) = (start_newest().await, prepared().await);
    let pause = async |request| {
        broker
            .request("CONSUMER.PAUSE.orders.worker", request)
            .await
    };
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        working(&health).await;
        pause(json!({ "pause_until": "2200-01-01T00:00:00Z" })).await;
        paused(&health, "nats consumer resume orders worker").await;
        pause(json!({})).await;
        working(&health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

async fn with_refused_pulls() {
    let (broker, database) = (start_newest().await, prepared().await);
    let grouped = json!({
        "durable_name": "worker", "priority_policy": "overflow", "priority_groups": ["eu"],
    });
    broker.replace_consumer(grouped).await;
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        paused(&health, "Priority Group").await;
        for _ in 0..2 {
            broker.proxy.expect("MSG.NEXT");
            let is_paused_until_next_pull = async || {
                assert!(matches!(health.status(), Status::Paused(_)));
                broker.proxy.has_seen_expected().then_some(())
            };
            eventually("another pull request", is_paused_until_next_pull).await;
        }
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

#[tokio::test]
async fn refused_acks_a_pause_and_refused_pulls_are_reported_with_their_causes() {
    tokio::join!(with_refused_acks(), with_a_pause(), with_refused_pulls());
}

/// Publishes a message at each interval, and never returns.
async fn keep_publishing(broker: &Nats, interval: Duration) {
    for id in 0.. {
        broker.publish(&numbered(id..id + 1, 1)).await;
        tokio::time::sleep(interval).await;
    }
}

/// If the acks are accepted at first, the proxy later gives them a subject that is not permitted.
async fn with_refused_acks_and_traffic(interval: Duration, are_accepted_at_first: bool) {
    let (broker, database) = (start_with_users(10 * PATIENCE).await, prepared().await);
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        worked(&database, 1).await;
        if are_accepted_at_first {
            broker.proxy.expect("+WPI");
            let is_asked = async || broker.proxy.has_seen_expected().then_some(());
            eventually("a request for a confirmation", is_asked).await;
            let [permitted, refused] = ["$JS.ACK.", "$JS.NOT."].map(Vec::from);
            broker.proxy.replace_in_requests(permitted, refused);
        }
        let is_reported = paused(&health, "publish to $JS.ACK.orders.worker.>");
        timeout(Duration::from_secs(30), is_reported).await.unwrap();
    };
    let user = match are_accepted_at_first {
        true => "narrow",
        false => "outdated",
    };
    let source = source_of_user(&broker, user).await;
    tokio::select! {
        result = consumer.run(source, script, work) => result.unwrap(),
        () = keep_publishing(&broker, interval) => {}
    }
}

#[tokio::test]
async fn refused_acks_are_reported_however_often_new_messages_arrive() {
    tokio::join!(
        with_refused_acks_and_traffic(Duration::from_secs(10), false),
        with_refused_acks_and_traffic(Duration::from_millis(500), false),
        with_refused_acks_and_traffic(Duration::from_millis(500), true)
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn steady_traffic_and_a_slow_handler_stay_working_for_two_minutes() {
    let with_traffic = async |broker: Nats| {
        let database = prepared().await;
        let source = source_of_user(&broker, "narrow").await;
        tokio::select! {
            () = stays_working(consumer(&database.pool), source) => {}
            () = keep_publishing(&broker, Duration::from_millis(500)) => {}
        }
    };
    let with_slow_handler = async {
        let (broker, database) = (start().await, prepared().await);
        broker.publish(&numbered(0..40, 40)).await;
        let consumer = consumer(&database.pool)
            .with_prefetch(10)
            .with_timeout(10 * PATIENCE)
            .with_shutdown_timeout(Duration::ZERO);
        let health = consumer.health();
        let watch = never_pauses(&health, Duration::from_secs(120));
        let slow = async |_, _| pending::<anyhow::Result<()>>().await;
        let source = broker.source().await;
        consumer.run(source, watch, slow).await.unwrap();
    };
    tokio::join!(
        with_traffic(start_with_users(10 * PATIENCE).await),
        with_traffic(start().await),
        with_slow_handler
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_empty_stream_a_slow_peer_and_a_narrow_user_stay_working_for_two_minutes() {
    let empty = async {
        let (broker, database) = (start().await, prepared().await);
        stays_working(consumer(&database.pool), broker.source().await).await;
    };
    // The consumer acknowledges a message of its own, and then the peer fills `max_ack_pending`.
    let beside_slow_peer = async |broker: Nats| {
        let database = prepared().await;
        let config = json!({ "durable_name": "worker", "max_ack_pending": 2 });
        broker.replace_consumer(config).await;
        let messages = [message(0, "sound"), message(1, "malformed")];
        broker.publish(&messages).await;
        let mut demand = Demand::default();
        demand.prefetch = 1;
        let mut peers = [broker.source().await, broker.source().await];
        peers[0].connect(demand).await.unwrap();
        first_message(&mut peers[0]).await;

        let source = source_of_user(&broker, "narrow").await;
        let fill = async {
            let is_done = async || (broker.unacknowledged().await == 1).then_some(());
            eventually("the ack of the dead letter", is_done).await;
            peers[1].connect(demand).await.unwrap();
            broker.publish(&numbered(2..10, 10)).await;
        };
        tokio::join!(stays_working(consumer(&database.pool), source), fill);
    };
    tokio::join!(
        empty,
        beside_slow_peer(start().await),
        beside_slow_peer(start_with_users(10 * PATIENCE).await)
    );
}
