//! Tests that need three brokers. `tests/all` runs them, and CI does not.

mod elections;

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::support::{scenario::Scenario, seed};

/// Topics that have a replica on each of these brokers.
async fn start_on(nodes: &[Node; 3]) -> Kafka {
    let addresses = nodes
        .each_ref()
        .map(|node| format!("127.0.0.1:{}", node.port));
    let broker = Kafka::new(addresses.join(","));
    for topic in [QUEUE, DEAD_LETTERS] {
        broker.create_topic(topic, PARTITIONS, 3).await;
    }
    broker
}

/// The leader and the number of in-sync replicas of each partition of a topic.
async fn replicas(broker: &Kafka, topic: String) -> Option<Vec<(i32, usize)>> {
    let metadata = broker.ask(move |client| {
        let metadata = client.fetch_metadata(Some(&topic), Duration::from_secs(5));
        let describe =
            |each: &rdkafka::metadata::MetadataPartition| (each.leader(), each.isr().len());
        Some(
            metadata.ok()?.topics()[0]
                .partitions()
                .iter()
                .map(describe)
                .collect(),
        )
    });
    metadata.await
}

/// Waits until each topic has all its replicas again, so that the next broker may fail.
async fn in_sync(broker: &Kafka) {
    let own = [QUEUE, DEAD_LETTERS].map(|name| broker.topic(name));
    for topic in own.iter().map(String::as_str).chain(["__consumer_offsets"]) {
        eventually("three replicas in sync", async || {
            let partitions = replicas(broker, topic.to_owned()).await?;
            partitions
                .iter()
                .all(|(_, count)| *count == 3)
                .then_some(())
        })
        .await;
    }
}

/// Sends the ids in small portions until it is stopped, and returns their number. Every 50th is
/// malformed. Each portion is followed by duplicates, of itself and of any earlier time.
async fn produce(broker: &Kafka, stop: &CancellationToken) -> usize {
    const PORTION: usize = 20;

    let mut random = StdRng::seed_from_u64(seed());
    let message = |id: usize| {
        let mut message = numbered(id..id + 1, 30).remove(0);
        if is_malformed(id) {
            message.payload = "malformed".into();
        }
        message
    };
    let mut count = 0;
    while !stop.is_cancelled() {
        let new = count..count + PORTION;
        count = new.end;
        let duplicates = [
            random.random_range(new.clone()),
            random.random_range(0..count),
        ];
        let portion: Vec<_> = new.chain(duplicates).map(message).collect();
        broker.publish(&portion).await;
        sleep(Duration::from_millis(100)).await;
    }
    count
}

fn is_malformed(id: usize) -> bool {
    id.is_multiple_of(50)
}

/// Waits until the members have processed some more messages.
async fn more_work(database: &Database) {
    let rows: i64 = database.value("select count(*) from work").await;
    let more = format!("select from work having count(*) > {rows} + 200");
    database.wait_for(&more).await;
}

async fn storm(nodes: &mut [Node; 3], protocol: &str) {
    let scenario = Scenario::empty().await;
    let database = prepare_under_clock(&scenario).await;
    let mut broker = start_on(nodes).await;
    broker.use_protocol(protocol);
    let mut members = Vec::from([(); 3].map(|()| Child::member(&broker, &database)));

    let stop = CancellationToken::new();
    let faults = async {
        for (round, node) in nodes.iter_mut().enumerate() {
            more_work(&database).await;
            node.kill();
            drop(members.remove(0));
            if round == 1 {
                scenario.live_days(1).await;
            }
            members.push(Child::member(&broker, &database));
            more_work(&database).await;
            tokio::task::block_in_place(|| node.start());
            members.remove(0).terminate().await;
            members.push(Child::member(&broker, &database));
            in_sync(&broker).await;
        }
        more_work(&database).await;
        stop.cancel();
    };
    let (count, ()) = tokio::join!(produce(&broker, &stop), faults);

    broker.drained().await;
    let (bad, good): (BTreeSet<_>, BTreeSet<_>) = (0..count).partition(|id| is_malformed(*id));
    assert_worked_once_in_order(&database, good.len()).await;
    let count_days = "select count(distinct inbox_day) from inbox";
    assert_eq!(database.value::<i64>(count_days).await, 2);

    // A malformed message that was sent or delivered twice has two dead letters.
    let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
    let mut missing = bad.clone();
    while !missing.is_empty() {
        let letter = dead_letter(&mut dead).await;
        let id = letter.header(ID_HEADER).unwrap().parse().unwrap();
        assert!(bad.contains(&id), "{id}");
        missing.remove(&id);
    }
    dead.close().await;

    sleep(harmless::DETECTION_TIME).await;
    for member in &members {
        member.reports("Working").await;
    }
    println!("{protocol}: {} processed, {} dead", good.len(), bad.len());
}

async fn prepare_under_clock(scenario: &Scenario) -> Database {
    scenario.ok(&["init"]).await;
    let work = "create table work (step serial, id text, key bytea)";
    scenario.app.execute(work).await;
    scenario.app.clone()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "three brokers"]
async fn brokers_and_members_are_killed_across_a_midnight_while_duplicates_arrive() {
    let (_controller, mut nodes) = Node::cluster();
    for protocol in PROTOCOLS {
        storm(&mut nodes, protocol).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "three brokers"]
async fn commits_that_lack_in_sync_replicas_are_reported_and_hold_up_no_partition() {
    let (_controller, mut nodes) = Node::cluster();
    let (mut broker, database) = (start_on(&nodes).await, prepared().await);
    broker.config.set("session.timeout.ms", "45000");
    let member = Child::member(&broker, &database);
    broker.send_all(0, 0..1).await;
    broker.drained().await;

    let mut internal = Kafka::new(broker.address().to_owned());
    internal.prefix.clear();
    let all_replicas = [("min.insync.replicas", "3"), ("cleanup.policy", "compact")];
    internal
        .configure("__consumer_offsets", &all_replicas)
        .await;
    nodes[0].stop();

    // The first record of a partition causes a commit.
    broker.send_all(1, 1..2).await;
    broker.send_all(0, 2..200).await;
    worked(&database, 200).await;
    member.reports("cannot commit").await;

    nodes[0].start();
    broker.drained().await;
    member.reports("Working").await;
}
