//! Changes of the leader among three brokers. `tests/all` runs these tests, and CI does not.

use std::thread;

use rdkafka::producer::{BaseProducer, BaseRecord};
use sqlx::Executor;

use super::{
    super::{
        forgotten::HALT,
        node::{NEWEST, OLDEST},
        replaced_logs::{REWIND, first_offset, in_minutes},
        *,
    },
    in_sync, more_work, start_on,
};

/// A partition that the brokers 0 and 1 hold.
async fn start_on_two(nodes: &[Node; 3], settings: &[(&str, &str)]) -> Kafka {
    let mut broker = Kafka::new(format!("127.0.0.1:{}", nodes[2].port));
    broker.config.set("session.timeout.ms", "300000");
    broker.create_topic(DEAD_LETTERS, 1, 3).await;
    let replication = TopicReplication::Variable(&[&[0, 1]]);
    broker.create_topic_with(QUEUE, 1, replication).await;
    let settings = [settings, &[("min.insync.replicas", "1")]].concat();
    broker.configure(QUEUE, &settings).await;
    broker.commit(&[(0, 0)]).await;
    broker
}

/// The same with records, and with a leader that may be elected uncleanly.
async fn start_unclean(nodes: &[Node; 3], records: usize) -> Kafka {
    let broker = start_on_two(nodes, &[("unclean.leader.election.enable", "true")]).await;
    broker.send_stamped(0..records, in_minutes(-120)).await;
    broker
}

/// Makes a broker that was stopped the leader, although it lacks the latest records.
fn elect(nodes: &mut [Node; 3], new_leader: usize) {
    tokio::task::block_in_place(|| {
        nodes[1 - new_leader].stop();
        nodes[new_leader].start();
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "three brokers"]
async fn after_an_unclean_election_each_group_continues_where_its_log_is_sound() {
    let (_controller, mut nodes) = Node::cluster();
    let backlog = start_unclean(&nodes, 5_000).await;
    let refilled = start_unclean(&nodes, 100).await;
    let shorter = start_unclean(&nodes, 100).await;

    // Only the leader gets the next 30 records of each topic, and two of the groups process them.
    nodes[1].stop();
    backlog.send_stamped(5_000..5_030, in_minutes(0)).await;
    for broker in [&refilled, &shorter] {
        broker.send_stamped(100..130, in_minutes(0)).await;
        let database = prepared().await;
        let member = Child::member(broker, &database);
        broker.committed(0, 130).await;
        member.terminate().await;
    }

    let (database, elected) = (prepared().await, CancellationToken::new());
    let slow = consumer(&database.pool).with_batches(100, Duration::from_millis(10));
    let health = slow.health();
    let handler = async |transaction, delivery| {
        elected.cancelled().await;
        work(transaction, delivery).await
    };
    let script = async {
        let is_full = async || (health.waiting().messages >= 1_000).then_some(());
        eventually("a full prefetch", is_full).await;
        elect(&mut nodes, 1);
        refilled.send_stamped(130..190, in_minutes(0)).await;
        shorter.send_stamped(130..140, in_minutes(0)).await;
        backlog.send_stamped(5_030..5_031, in_minutes(0)).await;
        let starts = [first_offset(&refilled).await, first_offset(&shorter).await];
        println!("the stopped groups start at {starts:?}");

        elected.cancel();
        worked(&database, 5_001).await;
        assert_eq!(starts, [Some(100); 2]);
    };
    let source = backlog.source().await;
    slow.run(source, script, handler).await.unwrap();
    assert_eq!(count_warnings(&["outside the log", &shorter.prefix]), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "three brokers"]
async fn a_log_that_returns_after_a_second_unclean_election_halts_its_partition() {
    let (_controller, mut nodes) = Node::cluster();
    // How many records the second leader gets, and whether a member sees the second election.
    let mut groups = Vec::new();
    for count in [10, 30, 50] {
        for is_running in [false, true] {
            let (broker, database) = (start_unclean(&nodes, 100).await, prepared().await);
            groups.push((broker, database, count, is_running));
        }
    }

    // No group receives these records of the first leader before it is replaced.
    nodes[1].stop();
    for (broker, ..) in &groups {
        broker.send_stamped(100..130, in_minutes(0)).await;
    }
    elect(&mut nodes, 1);
    let mut members = Vec::new();
    for (broker, database, count, is_running) in &groups {
        broker.send_stamped(200..200 + count, in_minutes(0)).await;
        let member = Child::member(broker, database);
        broker.committed(0, 100 + *count as u64).await;
        if *is_running {
            members.push(Some(member));
        } else {
            member.terminate().await;
            members.push(None);
        }
    }

    elect(&mut nodes, 0);
    for ((broker, database, count, _), member) in groups.iter().zip(members) {
        broker.send_stamped(300..305, in_minutes(0)).await;
        let member = member.unwrap_or_else(|| Child::member(broker, database));
        member.reports(HALT).await;
        member.reports("--to-offset 100`").await;
        member.terminate().await;

        broker.commit(&[(0, 100)]).await;
        let _member = Child::member(broker, database);
        broker.committed(0, 135).await;
        assert_worked_once_in_order(database, 135 + count).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "three brokers"]
async fn a_new_leader_that_has_not_compacted_its_log_causes_no_rewind_during_a_backlog() {
    const RECORDS: usize = 30_000;

    let idle_cleaner = "log.cleaner.backoff.ms=3600000";
    let (_controller, mut nodes) = Node::cluster_of(NEWEST, ["", idle_cleaner, ""]);
    let compact_at_once = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "600000"),
        ("min.cleanable.dirty.ratio", "0.0"),
    ];
    let (broker, database) = (
        start_on_two(&nodes, &compact_at_once).await,
        prepared().await,
    );

    // The records span eight hours, and four of five have the same key.
    let (topic, first_ms) = (broker.topic(QUEUE), in_minutes(-500));
    for number in 0..RECORDS {
        let id = (if number % 5 == 0 { number } else { 0 }).to_string();
        let (key, value) = ("event-id", Some(&id));
        let record = FutureRecord::to(&topic)
            .timestamp(first_ms + 1_000 * number as i64)
            .key(&id)
            .payload("sound")
            .headers(OwnedHeaders::new().insert(Header { key, value }));
        let confirmation = broker.producer.send_result(record).unwrap();
        if number % 1_000 == 999 {
            confirmation.await.unwrap().unwrap();
        }
        // The group was up to date before it fell behind.
        if number == 999 {
            let member = Child::member(&broker, &database);
            broker.committed(0, 1_000).await;
            member.terminate().await;
        }
    }
    let size = |node: &Node| -> u64 {
        let log = node::log_file(node.folder.path(), &topic, 0);
        let files = std::fs::read_dir(log.parent().unwrap()).unwrap().flatten();
        let segments = files.filter(|file| file.path().extension() == log.extension());
        segments
            .flat_map(|file| file.metadata())
            .map(|it| it.len())
            .sum()
    };
    let is_compacted = async || (size(&nodes[0]) < size(&nodes[1]) / 2).then_some(());
    eventually("the compaction on the leader alone", is_compacted).await;

    let mut migration = database.connect().await;
    migration.execute("begin; lock work").await.unwrap();
    let member = Child::member(&broker, &database);
    member.reports("holds records: true").await;
    // Each pause is long enough for several surveys.
    sleep(Duration::from_secs(10)).await;
    tokio::task::block_in_place(|| nodes[0].stop());
    sleep(Duration::from_secs(10)).await;
    migration.execute("commit").await.unwrap();

    worked(&database, RECORDS / 5).await;
    broker.committed(0, RECORDS as u64).await;
    member.reports("Working").await;
    assert_was_undisturbed(&member);
}

fn assert_was_undisturbed(member: &Child) {
    let output = member.output();
    let alarms = [
        "outside the log",
        "replaces its",
        "receives nothing",
        "not answer",
        "has no reach",
    ];
    for alarm in [REWIND, HALT].into_iter().chain(alarms) {
        assert!(!output.contains(alarm), "{alarm}");
    }
}

/// Sends ids in transactions until it is stopped, and returns their number. Each id is sent twice,
/// so that there is something to compact, and is followed by a transaction that is aborted.
fn produce_in_transactions(
    mut config: ClientConfig,
    topic: &str,
    stop: &CancellationToken,
) -> usize {
    const PORTION: usize = 30;

    config.set("transactional.id", topic);
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(PATIENCE).unwrap();
    let begin_with = |ids: Range<usize>| {
        producer.begin_transaction().unwrap();
        for id in ids.clone().chain(ids).map(|id| id.to_string()) {
            let (key, value) = ("event-id", Some(&id));
            let headers = OwnedHeaders::new().insert(Header { key, value });
            let record = BaseRecord::to(topic)
                .key(&id)
                .payload("sound")
                .headers(headers);
            producer.send(record).unwrap();
        }
        producer.flush(PATIENCE).unwrap();
    };

    let mut count = 0;
    for _ in 0..10_000 {
        if stop.is_cancelled() {
            break;
        }
        begin_with(count..count + PORTION);
        producer.commit_transaction(PATIENCE).unwrap();
        count += PORTION;
        begin_with(1_000_000..1_000_005);
        producer.abort_transaction(PATIENCE).unwrap();
        thread::sleep(Duration::from_millis(500));
    }
    count
}

/// A group with a compacted topic, which has only the documented permissions.
async fn start_restricted(nodes: &[Node; 3], protocol: &str) -> Kafka {
    let mut broker = start_on(nodes).await;
    broker.use_protocol(protocol);
    let compact_often = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "2000"),
        ("min.cleanable.dirty.ratio", "0.0"),
    ];
    broker.configure(QUEUE, &compact_often).await;

    let [queue, dead] = [QUEUE, DEAD_LETTERS].map(|name| broker.topic(name));
    for permission in [
        format!("--operation Read --topic {queue} --group {queue}"),
        format!("--operation Write --operation DescribeConfigs --topic {dead}"),
    ] {
        broker.grant(&permission).await;
    }
    let addresses = nodes
        .each_ref()
        .map(|it| format!("127.0.0.1:{}", it.login_port));
    broker
        .config
        .set("bootstrap.servers", addresses.join(","))
        .set("security.protocol", "sasl_plaintext")
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", "billing")
        .set("sasl.password", node::PASSWORD);
    broker
}

async fn restart_each_broker_while_members_change(version: &'static str, protocols: &[&str]) {
    let stop = CancellationToken::new();
    let _stop_at_a_panic = stop.drop_guard_ref();
    let (_controller, mut nodes) = Node::cluster_of(version, [""; 3]);
    // Each member fetches from the broker in its rack, which follows for two of three partitions.
    let member_in = |rack: usize, broker: &mut Kafka, database: &Database| {
        broker.config.set("client.rack", (rack % 3).to_string());
        Child::member(broker, database)
    };
    let mut groups = Vec::new();
    for protocol in protocols {
        let (mut broker, database) = (start_restricted(&nodes, protocol).await, prepared().await);
        let members = Vec::from([0, 1].map(|rack| member_in(rack, &mut broker, &database)));
        let (config, topic, stop) = (broker.direct.clone(), broker.topic(QUEUE), stop.clone());
        let producer = thread::spawn(move || produce_in_transactions(config, &topic, &stop));
        groups.push((broker, database, members, producer));
    }

    for (round, node) in nodes.iter_mut().enumerate() {
        tokio::task::block_in_place(|| node.stop());
        for (broker, database, members, _) in &mut groups {
            more_work(database).await;
            assert_was_undisturbed(&members[0]);
            members.remove(0).terminate().await;
            members.push(member_in(round + 2, broker, database));
        }
        tokio::task::block_in_place(|| node.start());
        for (broker, ..) in &groups {
            in_sync(broker).await;
        }
    }

    stop.cancel();
    sleep(harmless::DETECTION_TIME).await;
    for (_, database, members, producer) in groups {
        let count = producer.join().unwrap();
        worked(&database, count).await;
        assert_worked_once_in_order(&database, count).await;
        for member in &members {
            member.reports("Working").await;
            assert_was_undisturbed(member);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "three brokers"]
async fn a_rolling_restart_disturbs_no_member() {
    restart_each_broker_while_members_change(NEWEST, &PROTOCOLS).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "three brokers"]
async fn a_rolling_restart_of_kafka_3_9_disturbs_no_member() {
    restart_each_broker_while_members_change(OLDEST, &PROTOCOLS[..2]).await;
}
