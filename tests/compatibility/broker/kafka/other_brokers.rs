//! Brokers that lack a fact, that are slow to find an offset, or that lose their clients.

use super::{
    forgotten::{Cut, HALT, OLD_MINUTES, elect_uncleanly},
    relay::{Imitation, LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH, Relay},
    replaced_logs::{REWIND, in_minutes},
    *,
};

/// On tiered storage, a lookup by time reads the remote store, and a broker may refuse it.
#[tokio::test(flavor = "multi_thread")]
async fn the_consumer_asks_only_for_the_edges_of_a_log_and_never_for_a_time() {
    let (mut broker, database) = (Kafka::new(SHARED.address()), prepared().await);
    for topic in [QUEUE, DEAD_LETTERS] {
        broker.create_topic(topic, 1, 1).await;
    }
    broker.send_stamped(0..20, in_minutes(OLD_MINUTES)).await;
    broker.commit(&[(0, 2)]).await;
    broker.delete_records(0, 5).await;
    let relay = Relay::start(&mut broker, SHARED.port, Imitation::Nothing).await;

    let member = Child::member(&broker, &database);
    worked(&database, 15).await;
    let so_far = relay.requests(LIST_OFFSETS).len();
    let has_idled = async || (relay.requests(LIST_OFFSETS).len() >= so_far + 4).then_some(());
    eventually("two more surveys", has_idled).await;
    member.terminate().await;

    for request in relay.requests(LIST_OFFSETS) {
        // The time is followed by three empty lists of tags.
        let time = i64::from_be_bytes(*request[..request.len() - 3].last_chunk().unwrap());
        assert!(matches!(time, -2 | -1), "{time}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_epochs_and_ids_works_and_its_limits_are_named_once() {
    let mut node = Node::single("");
    let (mut broker, database) = (start_at(node.port).await, prepared().await);
    let relay = Relay::start(&mut broker, node.port, Imitation::OldBroker).await;
    broker.send_stamped(0..10, in_minutes(0)).await;
    let first = Child::member(&broker, &database);
    broker.committed(0, 10).await;
    first.terminate().await;

    let second = Child::member(&broker, &database);
    broker.send_stamped(10..20, in_minutes(0)).await;
    broker.committed(0, 20).await;
    tokio::task::block_in_place(|| {
        node.stop();
        node.start();
    });
    broker.send_stamped(20..30, in_minutes(0)).await;
    broker.committed(0, 30).await;

    second.reports("Working").await;
    assert_worked_once_in_order(&database, 30).await;
    let output = second.output();
    assert_eq!(output.matches("no leader epochs or topic ids").count(), 1);
    assert!(!output.contains(REWIND) && !output.contains(HALT));
    assert!(relay.requests(OFFSET_FOR_LEADER_EPOCH).is_empty());
}

/// librdkafka first fetches beyond the end of each log, and begins a reset. The answer to that
/// arrives after the seek that should have replaced it.
#[tokio::test(flavor = "multi_thread")]
async fn the_late_answer_to_a_reset_neither_halts_a_cut_partition_nor_skips_a_record() {
    const COUNT: usize = 12;

    let mut node = Node::single("");
    let mut broker = Kafka::new(format!("127.0.0.1:{}", node.port));
    let database = prepared().await;
    broker.create_topic(QUEUE, COUNT as i32, 1).await;
    broker.create_topic(DEAD_LETTERS, 1, 1).await;
    let send_round = async |broker: &Kafka, round: usize| {
        let producer = broker.direct.create().unwrap();
        for partition in 0..COUNT {
            let id = round * COUNT + partition;
            broker
                .send_with(&producer, partition as i32, id, Some(b"sound"))
                .await;
        }
    };

    let mut cuts = Vec::new();
    for round in 0..9 {
        if round == 4 {
            cuts.extend((0..COUNT).map(|it| Cut::of_partition(&node, &broker, it as i32)));
        }
        send_round(&broker, round).await;
    }
    let member = Child::member(&broker, &database);
    worked(&database, 9 * COUNT).await;
    member.terminate().await;
    database.execute("delete from inbox").await;

    elect_uncleanly(&mut node, &cuts);
    send_round(&broker, 9).await;
    broker.config.set("auto.offset.reset", "latest");
    let _relay = Relay::start(&mut broker, node.port, Imitation::SlowLookups).await;
    let member = Child::member(&broker, &database);
    worked(&database, 10 * COUNT).await;
    member.reports("Working").await;
    assert_worked_once_in_order(&database, 10 * COUNT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_have_forgotten_their_only_broker_are_replaced() {
    let (mut broker, database) = (start().await, prepared().await);
    let relay = Relay::start(&mut broker, SHARED.port, Imitation::Nothing).await;
    // The producer of dead letters then meets the fault too.
    broker
        .config
        .set("topic.metadata.refresh.interval.ms", "500")
        // librdkafka's own recovery wins a race at times, and would then hide the fault.
        .set("metadata.recovery.strategy", "none");
    broker
        .publish(&[message(0, "sound"), message("first", "malformed")])
        .await;
    let member = Child::member(&broker, &database);
    broker.drained().await;

    relay.imitate(Imitation::FencedBroker);
    member.reports("Paused").await;
    relay.imitate(Imitation::Nothing);
    let is_replaced = async || member.output().contains("does not connect").then_some(());
    eventually("a new client", is_replaced).await;

    broker
        .publish(&[message(1, "sound"), message("second", "malformed")])
        .await;
    broker.drained().await;
    member.reports("Working").await;
    assert_worked_once_in_order(&database, 2).await;
}
