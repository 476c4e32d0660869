//! Partitions that change hands, and those that must not.

use std::collections::HashSet;

use sqlx::Executor;

use super::*;

/// More in each partition than a consumer takes in while its handlers are busy.
const BACKLOG: usize = 4_500;

#[tokio::test]
async fn handlers_that_take_long_do_not_cost_a_member_its_partitions() {
    let mut broker = start().await;
    broker.config.set("session.timeout.ms", "3000");
    broker.config.set("max.poll.interval.ms", "3000");
    broker.publish(&numbered(0..BACKLOG, BACKLOG)).await;
    let mut source = connected(broker.source().await).await;
    let mut positions = HashSet::new();
    for number in 0..BACKLOG {
        let delivery = receive(&mut source, PATIENCE).await.expect("a message");
        assert!(
            positions.insert(delivery.position),
            "delivered again, after {number} others"
        );
        if number == 0 {
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    }
    source.close().await;
    assert_eq!(broker.unacknowledged().await, 0);
}

#[tokio::test]
async fn a_partition_that_was_paused_when_it_left_is_consumed_when_it_comes_back() {
    let broker = start().await;
    for partition in 0..PARTITIONS {
        broker.send_all(partition, 0..2).await;
        broker.send_oversized(partition, 2).await;
    }
    broker.publish(&numbered(9..BACKLOG, BACKLOG)).await;
    let mut first = connected(broker.source().await).await;
    let mut positions = HashSet::new();
    positions.extend(receive(&mut first, PATIENCE).await.unwrap().position);
    // Any of the partitions may be the one that leaves.
    for partition in 0..PARTITIONS {
        let partition = format!("partition: {partition}");
        warned(&["paused until", &broker.prefix, &partition]).await;
    }
    let mut second = connected(broker.source().await).await;
    receive(&mut second, PATIENCE)
        .await
        .expect("a message of a partition that has left the first");
    while let Some(delivery) = receive(&mut first, Duration::from_secs(2)).await {
        positions.extend(delivery.position);
    }
    assert!(positions.len() < BACKLOG);
    second.close().await;
    while positions.len() < BACKLOG - 1 {
        positions.extend(
            receive(&mut first, PATIENCE)
                .await
                .expect("the messages of that partition")
                .position,
        );
    }
}

#[tokio::test]
async fn waiting_messages_of_a_revoked_partition_are_dropped() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&numbered(0..30, 30)).await;
    let (started, go_on) = (CancellationToken::new(), CancellationToken::new());
    let handled = std::sync::Mutex::new(Vec::new());
    let handler = async |transaction, delivery: Delivery| {
        if started.is_cancelled() {
            handled
                .lock()
                .unwrap()
                .push(delivery.position.clone().unwrap());
        }
        started.cancel();
        go_on.cancelled().await;
        work(transaction, delivery).await
    };
    let take_over = async {
        started.cancelled().await;
        let mut second = connected(broker.source().await).await;
        let mut taken = vec![receive(&mut second, PATIENCE).await.unwrap()];
        go_on.cancel();
        eventually("all messages", async || {
            taken.extend(receive(&mut second, Duration::from_millis(200)).await);
            (broker.unacknowledged().await == 0).then_some(())
        })
        .await;
        for position in taken.into_iter().filter_map(|delivery| delivery.position) {
            assert!(!handled.lock().unwrap().contains(&position), "{position}");
        }
        second.close().await;
    };
    let first = consumer(&database.pool).with_concurrency(1);
    first
        .run(broker.source().await, take_over, handler)
        .await
        .unwrap();
}

/// Members join, leave and are killed, each while they hold unfinished records.
async fn change_members(protocol: &str) {
    const WAVE: usize = 600;

    let (mut broker, database) = (start().await, prepared().await);
    broker.use_protocol(protocol);
    let mut members = vec![Child::member(&broker, &database)];
    for (wave, change) in ["join", "join", "leave", "kill"].into_iter().enumerate() {
        let messages = numbered(wave * WAVE..(wave + 1) * WAVE, 20);
        broker.publish(&messages[..WAVE / 2]).await;
        worked(&database, wave * WAVE + WAVE / 2).await;

        // The lock keeps the other half unfinished. It follows duplicates of the first.
        let mut migration = database.connect().await;
        migration.execute("begin; lock work").await.unwrap();
        broker.publish(&messages[WAVE / 4..]).await;
        members[0].reports("holds records: true").await;
        match change {
            "join" => {
                members.push(Child::member(&broker, &database));
                members.last().unwrap().reports("holds records: true").await;
            }
            "leave" => members[0].signal("TERM"),
            _ => drop(members.remove(0)),
        }
        migration.execute("commit").await.unwrap();
        if change == "leave" {
            assert!(members.remove(0).ended().await.success());
        }
    }

    // The last member takes over every partition.
    broker.publish(&numbered(4 * WAVE..5 * WAVE, 20)).await;
    worked(&database, 5 * WAVE).await;
    broker.drained().await;
    assert_worked_once_in_order(&database, 5 * WAVE).await;
    members[0].reports("Working").await;
}

#[tokio::test]
async fn members_join_leave_and_are_killed_under_range() {
    change_members("range").await;
}

#[tokio::test]
async fn members_join_leave_and_are_killed_under_cooperative_sticky() {
    change_members("cooperative-sticky").await;
}

#[tokio::test]
async fn members_join_leave_and_are_killed_under_the_consumer_protocol() {
    change_members("consumer").await;
}

/// Starts a member, and waits until it has processed the record with this id.
async fn working_member(broker: &Kafka, database: &Database, id: usize) -> Child {
    broker.send_all(0, id..id + 1).await;
    let member = Child::member(broker, database);
    worked(database, id + 1).await;
    member
}

#[tokio::test]
async fn a_member_has_committed_its_offsets_and_left_its_group_when_its_process_ends() {
    for protocol in PROTOCOLS {
        let (mut broker, database) = (start().await, prepared().await);
        broker.use_protocol(protocol);
        broker.config.set("auto.commit.interval.ms", "3600000");
        for id in 0..3 {
            let member = working_member(&broker, &database, id).await;
            member.terminate().await;
            let commit_of_an_outsider = broker.try_to_commit(&[(1, 0)]).await;
            assert_eq!(commit_of_an_outsider, Ok(()), "{protocol}");
            assert_eq!(broker.unacknowledged().await, 0, "{protocol}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_can_end_while_its_broker_is_dead() {
    let (mut broker, database) = (start_behind_proxy().await, prepared().await);
    // librdkafka tries for this long to commit its last offsets, which is longer than a test waits.
    broker.config.set("session.timeout.ms", "300000");
    broker.config.set("auto.commit.interval.ms", "3600000");
    let member = working_member(&broker, &database, 0).await;
    broker.set_reachable(false);
    member.reports("Paused").await;
    member.terminate().await;
}

#[tokio::test]
async fn one_of_two_members_with_the_same_instance_id_ends_and_names_the_setting() {
    for protocol in ["range", "consumer"] {
        let (mut broker, database) = (start().await, prepared().await);
        broker.use_protocol(protocol);
        broker.config.set("group.instance.id", "billing-1");
        let first = working_member(&broker, &database, 0).await;
        let mut members = vec![first, Child::member(&broker, &database)];

        let find_ended = async || members.iter_mut().position(Child::has_ended);
        let index = eventually("the end of a member", find_ended).await;
        let mut fenced = members.remove(index);
        assert_eq!(fenced.ended().await.code(), Some(1));
        assert!(fenced.output().contains("has the same group.instance.id"));

        broker.send_all(0, 1..2).await;
        worked(&database, 2).await;
        members[0].reports("Working").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_change_to_the_consumer_protocol_ends_with_a_remedy_and_never_reports_working() {
    let (mut broker, database) = (start().await, prepared().await);
    broker.use_protocol("cooperative-sticky");
    // Kafka refuses only once the old members have been through a rebalance.
    let mut old_members = Vec::new();
    for _ in 0..2 {
        let mut source = connected(broker.source().await).await;
        eventually("a record", async || {
            broker.publish(&numbered(0..30, 30)).await;
            receive(&mut source, Duration::from_secs(1)).await
        })
        .await;
        old_members.push(source);
    }

    broker.config.remove("partition.assignment.strategy");
    broker.use_protocol("consumer");
    let mut refused = Child::member(&broker, &database);
    assert_eq!(refused.ended().await.code(), Some(1));
    let output = refused.output();
    assert!(output.contains("stop the old members first"));
    assert!(!output.contains("Working") && !output.contains("the consumer is working"));

    for source in old_members {
        source.close().await;
    }
    Child::member(&broker, &database).reports("Working").await;
}
