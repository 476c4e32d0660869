//! Logs that begin with records that the group has passed, and that the inbox does not know. They
//! stand for forgotten records, so any work for one of them counts as repeated.

use std::{fs, path::PathBuf};

use rdkafka::admin::NewPartitions;
use sqlx::Executor;

use super::{
    commits::{commit_with, metadata},
    replaced_logs::{REWIND, in_minutes},
    *,
};

/// The age of the forgotten records, which Kafka's default retention still keeps.
pub(super) const OLD_MINUTES: i64 = -3 * 24 * 60;

/// A part of the report that a partition is halted.
pub(super) const HALT: &str = "is halted";

/// Lets a member process partition 0 up to this offset, and stops it.
async fn consume_until(broker: &Kafka, database: &Database, offset: u64) -> String {
    let mut member = Child::member(broker, database);
    broker.committed(0, offset).await;
    member.reports("Working").await;
    member.signal("TERM");
    assert!(member.ended().await.success());
    member.output()
}

/// Sends and commits the records 0 to 999, and returns a database that has forgotten them.
async fn forgotten_records(broker: &Kafka) -> Database {
    broker.send_stamped(0..1_000, in_minutes(OLD_MINUTES)).await;
    broker.commit(&[(0, 1_000)]).await;
    prepared().await
}

/// Waits for the record with this id, and checks that exactly `count` were processed, each once.
async fn assert_worked_once(database: &Database, last_id: usize, count: usize) {
    let query = format!("select from work where id = '{last_id}'");
    database.wait_for(&query).await;
    worked(database, count).await;
    assert_worked_once_in_order(database, count).await;
}

/// A size that the log of a partition once had.
pub(super) struct Cut {
    log: PathBuf,
    bytes: u64,
}

impl Cut {
    /// The present size of partition 0.
    pub(super) fn at_end(node: &Node, broker: &Kafka) -> Self {
        Self::of_partition(node, broker, 0)
    }

    pub(super) fn of_partition(node: &Node, broker: &Kafka, partition: i32) -> Self {
        let log = node::log_file(node.folder.path(), &broker.topic(QUEUE), partition);
        let bytes = fs::metadata(&log).unwrap().len();
        Self { log, bytes }
    }
}

/// To a client, this looks like the election of a replica that lacks the later records. The
/// restart raises the leader epoch.
pub(super) fn elect_uncleanly<'a>(node: &mut Node, cuts: impl IntoIterator<Item = &'a Cut>) {
    node.kill();
    for Cut { log, bytes } in cuts {
        let file = fs::File::options().write(true).open(log).unwrap();
        file.set_len(*bytes).unwrap();
    }
    tokio::task::block_in_place(|| node.start());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_after_a_restart_or_in_lagging_records_repeats_and_skips_nothing() {
    let mut node = Node::single("");
    // The lag of the timestamps, whether a member runs during the cut, and the records after it.
    let cases = [(0, true, 20), (-120, false, 20), (-10, false, 150)];
    let prepare = async |(minutes, is_running, refill)| {
        let mut broker = start_at(node.port).await;
        broker.config.set("session.timeout.ms", "120000");
        let database = forgotten_records(&broker).await;
        broker.send_stamped(1_000..1_050, in_minutes(minutes)).await;
        let cut = Cut::at_end(&node, &broker);
        broker.send_stamped(1_050..1_150, in_minutes(minutes)).await;
        consume_until(&broker, &database, 1_150).await;

        let mut member = None;
        if is_running {
            let restarted = member.insert(Child::member(&broker, &database));
            restarted.reports("Working").await;
            // It wakes up beside a broker that answers at once, as after a real election.
            restarted.signal("STOP");
        }
        (cut, (broker, database, member, minutes, refill))
    };
    let prepared = futures_util::future::join_all(cases.map(prepare)).await;
    let (cuts, groups): (Vec<_>, Vec<_>) = prepared.into_iter().unzip();
    elect_uncleanly(&mut node, &cuts);

    let mut results = Vec::new();
    for (broker, database, member, minutes, refill) in groups {
        let end = 1_150 + refill;
        broker.send_stamped(1_150..end, in_minutes(minutes)).await;
        let member = member.unwrap_or_else(|| Child::member(&broker, &database));
        member.signal("CONT");
        broker.committed(0, 1_050 + refill as u64).await;
        member.reports("Working").await;
        let rows = "select array[count(*), count(distinct id)] from work";
        results.push(database.value::<Vec<i64>>(rows).await);
    }
    assert_eq!(results, [[170; 2], [170; 2], [300; 2]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_with_other_offsets_continues_at_its_translated_offset() {
    let (original, mirror) = (start().await, start().await);
    let database = forgotten_records(&original).await;
    let recently = in_minutes(-1);
    original.send_stamped(1_000..1_100, recently).await;
    consume_until(&original, &database, 1_100).await;

    // As MirrorMaker does if the first 500 records were deleted.
    mirror
        .send_stamped(500..1_000, in_minutes(OLD_MINUTES))
        .await;
    mirror.send_stamped(1_000..1_110, recently).await;
    commit_with(&mirror, 600, &metadata(&original).await).await;

    let output = consume_until(&mirror, &database, 610).await;
    assert_worked_once(&database, 1_109, 110).await;
    assert!(!output.contains(REWIND));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_one_of_two_records_from_the_future_causes_no_rewind() {
    // The first segment has a record from the future, and this many old ones.
    let check = async |old: usize| {
        let (broker, database) = (start().await, prepared().await);
        // A later timestamp then begins another segment.
        broker.configure(QUEUE, &[("segment.ms", "10")]).await;
        broker.send_stamped(0..1, in_minutes(40)).await;
        broker
            .send_stamped(1..1 + old, in_minutes(OLD_MINUTES))
            .await;
        broker.send_stamped(1 + old..2 + old, in_minutes(50)).await;
        broker
            .send_stamped(2 + old..1_002, in_minutes(OLD_MINUTES))
            .await;
        broker.commit(&[(0, 1_002)]).await;
        consume_until(&broker, &database, 1_002).await;

        // Until Kafka removes the first segment, it does not find the second record by its time.
        broker.delete_records(0, 1).await;
        let mut output = consume_until(&broker, &database, 1_002).await;
        broker.delete_records(0, 1 + old as i64).await;
        let segment = node::log_file(&SHARED.folder, &broker.topic(QUEUE), 0);
        let is_removed = async || (!segment.exists()).then_some(());
        eventually("the removal of a segment", is_removed).await;

        broker.send_stamped(1_002..1_003, in_minutes(0)).await;
        output += &consume_until(&broker, &database, 1_003).await;
        assert_worked_once(&database, 1_002, 1).await;
        assert!(!output.contains(REWIND));
    };
    tokio::join!(check(0), check(9));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_reset_policy_an_offset_beyond_the_end_ends_the_run_and_is_still_halted() {
    let mut broker = start().await;
    broker.config.set("auto.offset.reset", "error");
    let database = forgotten_records(&broker).await;
    broker.commit(&[(0, 1_010), (1, 0), (2, 0)]).await;
    assert!(!Child::member(&broker, &database).ended().await.success());

    let member = Child::member(&broker, &database);
    member.reports(HALT).await;
    broker.send_all(1, 2_000..2_001).await;
    assert_worked_once(&database, 2_000, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_offset_at_the_end_of_an_empty_log_gets_an_epoch_and_an_id() {
    let broker = start().await;
    let database = forgotten_records(&broker).await;
    broker.delete_records(0, 1_000).await;
    consume_until(&broker, &database, 1_000).await;

    let metadata = metadata(&broker).await;
    assert!(
        metadata.contains(" topic=") && metadata.contains(" epoch=0 "),
        "{metadata}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_beyond_the_end_halts_only_its_partition_until_the_printed_reset() {
    let broker = start().await;
    let database = forgotten_records(&broker).await;
    broker.commit(&[(0, 1_010)]).await;

    let report = "offset is 1010, but the log has ended or changed at offset 1000 or earlier";
    let member = Child::member(&broker, &database);
    member.reports(report).await;
    broker.send_all(1, 2_000..2_001).await;
    assert_worked_once(&database, 2_000, 1).await;
    member.terminate().await;

    // The offset is valid again, but a start there would skip ten records.
    broker.send_stamped(1_000..1_020, in_minutes(0)).await;
    let member = Child::member(&broker, &database);
    member.reports(report).await;
    let reset = format!(
        "--topic {}:0 --reset-offsets --execute",
        broker.topic(QUEUE)
    );
    for target in ["--to-earliest", "--to-offset 1000"] {
        member.reports(&format!("`{reset} {target}`")).await;
    }
    member.terminate().await;
    assert_worked_once_in_order(&database, 1).await;

    broker.reset_offsets(":0", "--to-offset 1000").await;
    consume_until(&broker, &database, 1_020).await;
    assert_worked_once(&database, 1_019, 21).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_starts_at_the_end_commits_its_start_in_an_added_partition() {
    let (mut broker, database) = (start().await, prepared().await);
    broker.config.set("auto.offset.reset", "latest");
    broker.use_protocol("consumer");
    let member = Child::member(&broker, &database);
    broker.committed(0, 0).await;

    let (topic, (admin, options)) = (broker.topic(QUEUE), broker.admin());
    let more = [NewPartitions::new(&topic, 4)];
    let mut results = admin.create_partitions(&more, &options).await.unwrap();
    results.remove(0).unwrap();
    let is_assigned = async || {
        member
            .output()
            .contains("no offset in partition 3")
            .then_some(())
    };
    eventually("the assignment of the new partition", is_assigned).await;
    member.terminate().await;

    let producer = broker.direct.create().unwrap();
    for id in 0..10 {
        broker.send_with(&producer, 3, id, Some(b"sound")).await;
    }
    let _member = Child::member(&broker, &database);
    assert_worked_once(&database, 9, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_loses_none_of_the_records_that_a_new_group_has_only_fetched() {
    let mut node = Node::single("");
    let (mut broker, database) = (start_at(node.port).await, prepared().await);
    broker.config.set("session.timeout.ms", "120000");
    let mut migration = database.connect().await;
    migration.execute("begin; lock work").await.unwrap();

    // This backlog fills the buffers, so the later records wait in librdkafka's queue.
    broker.send_stamped(0..3_000, in_minutes(0)).await;
    let member = Child::member(&broker, &database);
    member.reports("holds records: true").await;
    broker.send_all(1, 3_000..3_010).await;
    let cut = Cut::of_partition(&node, &broker, 1);
    broker.send_all(1, 9_000..9_005).await;
    // Nothing shows when librdkafka has fetched them. If it has not, the test passes anyway.
    sleep(Duration::from_secs(2)).await;

    elect_uncleanly(&mut node, [&cut]);
    let producer = broker.direct.create().unwrap();
    broker.send_with(&producer, 1, 3_010, Some(b"sound")).await;
    migration.execute("commit").await.unwrap();
    worked(&database, 3_011).await;
    broker.committed(1, 11).await;
}
