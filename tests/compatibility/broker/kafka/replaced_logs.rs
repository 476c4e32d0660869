//! Logs that were cut or replaced, and sound logs that must not be taken for such.

use chrono::{TimeDelta, Utc};

use super::{
    forgotten::{HALT, OLD_MINUTES},
    *,
};

/// A part of the warning that a log is read again.
pub(super) const REWIND: &str = "was cut or replaced";

#[expect(
    clippy::disallowed_methods,
    reason = "Kafka and the consumer follow the real clock"
)]
pub(super) fn in_minutes(minutes: i64) -> i64 {
    (Utc::now() + TimeDelta::minutes(minutes)).timestamp_millis()
}

/// Starts a member that has processed 25 records, and keeps its partitions while it is frozen.
pub(super) async fn member_at_25(broker: &mut Kafka, database: &Database) -> Child {
    broker.config.set("session.timeout.ms", "120000");
    broker.send_stamped(0..25, in_minutes(-1)).await;
    let member = Child::member(broker, database);
    broker.committed(0, 25).await;
    member
}

/// The offset of the first record that a new member receives.
pub(super) async fn first_offset(broker: &Kafka) -> Option<i64> {
    let mut source = connected(broker.source().await).await;
    let delivery = dead_letter(&mut source).await;
    source.close().await;
    delivery.kafka_offset()
}

/// Commits an offset in partition 0 together with this metadata.
pub(super) async fn commit_with(broker: &Kafka, offset: i64, metadata: &str) {
    let list = broker.offsets(&[(0, offset)]);
    list.elements()[0].set_metadata(metadata);
    eventually("a commit", async || {
        let list = list.clone();
        let commit = broker.ask(move |client| client.commit(&list, CommitMode::Sync));
        commit.await.ok()
    })
    .await;
}

/// The metadata of the group's offset in partition 0.
pub(super) async fn metadata(broker: &Kafka) -> String {
    eventually("the group's metadata", async || {
        let list = broker.offsets(&[(0, 0)]);
        let commits = broker.ask(|client| client.committed_offsets(list, PATIENCE));
        Some(commits.await.ok()?.elements()[0].metadata().to_owned())
    })
    .await
}

/// The position in partition 0, its mark's anchor, and the time and the offset of both its facts.
pub(super) async fn mark(broker: &Kafka) -> Option<[i64; 6]> {
    let metadata = metadata(broker).await;
    let numbers = metadata.split(' ').filter_map(|word| word.parse().ok());
    numbers.collect::<Vec<i64>>().try_into().ok()
}

/// Waits until the group has committed a mark with this offset and position in partition 0.
async fn marked(broker: &Kafka, offset: i64, position: i64) {
    eventually(&format!("a mark of {offset} at {position}"), async || {
        let [committed, .., seen] = mark(broker).await?;
        ((seen, committed) == (offset, position)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_created_again_and_filled_unseen_is_read_from_its_start() {
    let check = async |protocol, reset| {
        let (mut broker, database) = (start().await, prepared().await);
        broker.config.set("auto.offset.reset", reset);
        broker.use_protocol(protocol);
        broker.commit(&[(0, 0)]).await;
        let member = member_at_25(&mut broker, &database).await;

        member.signal("STOP");
        broker.create_again().await;
        broker.send_stamped(25..85, in_minutes(0)).await;
        member.signal("CONT");

        worked(&database, 85).await;
        marked(&broker, 60, 60).await;
        member.reports("Working").await;
        assert_eq!(member.output().matches(REWIND).count(), 1);
    };
    tokio::join!(
        check("range", "earliest"),
        check("cooperative-sticky", "latest")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_commit_before_a_stop_skips_nothing_of_a_topic_that_was_created_again() {
    let (mut broker, database) = (start().await, prepared().await);
    let member = member_at_25(&mut broker, &database).await;
    member.signal("STOP");
    broker.create_again().await;
    member.signal("CONT");
    member.terminate().await;

    broker.send_stamped(25..85, in_minutes(0)).await;
    assert_eq!(first_offset(&broker).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shorter_new_topic_with_older_timestamps_is_not_taken_for_a_cut() {
    let check = async |[first_minutes, last_minutes]: [i64; 2]| {
        let (mut broker, database) = (start().await, prepared().await);
        let member = member_at_25(&mut broker, &database).await;
        marked(&broker, 25, 25).await;
        member.signal("STOP");
        broker.create_again().await;
        broker.send_stamped(25..30, in_minutes(first_minutes)).await;
        broker.send_stamped(30..35, in_minutes(last_minutes)).await;
        member.signal("CONT");

        worked(&database, 35).await;
        marked(&broker, 10, 10).await;
    };
    tokio::join!(check([-120, -120]), check([-30, -30]), check([-120, -30]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_stops_commits_a_mark_that_covers_its_last_record() {
    let broker = start().await;
    let mut source = connected(broker.source().await).await;
    for id in 0..2 {
        broker.send_stamped(id..id + 1, in_minutes(-1)).await;
        receive(&mut source, PATIENCE).await.unwrap();
    }
    source.close().await;
    marked(&broker, 2, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_committed_mark_moves_the_start_only_backwards_and_other_metadata_is_ignored() {
    let marked_ms = in_minutes(-5);
    let check = async |(committed, metadata, expected): (i64, &str, i64)| {
        let broker = start().await;
        broker.send_stamped(0..10, in_minutes(-180)).await;
        broker.send_stamped(10..20, marked_ms - 1_000).await;
        broker.send_stamped(20..40, marked_ms + 1_000).await;
        commit_with(
            &broker,
            committed,
            &metadata.replace('T', &marked_ms.to_string()),
        )
        .await;
        assert_eq!(first_offset(&broker).await, Some(expected), "{metadata}");
        assert_eq!(count_warnings(&["outside the log", &broker.prefix]), 0);
    };
    let cases = [
        (30, "inboxd:3 30 reading 10 T 20 T 20", 30), // sound
        (30, "inboxd:3 30 reading 10 T 30 T 30", 10), // cut, and filled again
        (50, "inboxd:3 50 reading 10 T 50 T 50", 10), // cut, and still shorter
        (7, "inboxd:3 7 reading 10 T 7 T 30", 7),     // cut during a backlog
        (30, "inboxd:3 30 suspended 25 10 T 20 T 20", 10), // stopped before its check
        (30, "inboxd:3 30 reading 0 T 30 T 30", 0),   // a young log was replaced
        (30, "inboxd:3 35 reading 10 T 35 T 35", 30), // copied to another offset
        (30, "inboxd:2 T 10 30 30", 30),              // committed by 0.14
        (30, "inboxd:1 T 30 30", 30),
        (30, "AgAAAYvP5WgA", 30),
    ];
    futures_util::future::join_all(cases.map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_and_an_offset_beyond_an_open_one_cause_no_rewind() {
    let (broker, database) = (start().await, prepared().await);
    broker.send_stamped(0..10, in_minutes(OLD_MINUTES)).await;
    let open = broker.send_in_transaction(0, 10..20).await;
    broker.send_stamped(20..30, in_minutes(-10)).await;
    broker.commit(&[(0, 25)]).await;

    let member = Child::member(&broker, &database);
    member.reports("Working").await;
    open.commit_transaction(PATIENCE).unwrap();
    marked(&broker, 31, 31).await;
    let aborted = broker.send_in_transaction(0, 30..40).await;
    aborted.abort_transaction(PATIENCE).unwrap();
    broker.send_stamped(40..50, in_minutes(-10)).await;
    marked(&broker, 52, 52).await;

    assert_worked_once_in_order(&database, 15).await;
    assert!(!member.output().contains(REWIND) && !member.output().contains(HALT));
}

#[tokio::test(flavor = "multi_thread")]
async fn old_and_future_timestamps_deleted_records_and_a_reset_cause_no_rewind() {
    let (broker, database) = (start().await, prepared().await);
    let member = Child::member(&broker, &database);
    // The mark stays at the first record from the future, until a member has received none.
    for (first, minutes, mark) in [(0, -1, 10), (10, -600, 20), (20, 50, 20), (30, -1, 20)] {
        let end = first + 10;
        broker.send_stamped(first..end, in_minutes(minutes)).await;
        marked(&broker, mark, end as i64).await;
    }
    broker.delete_records(0, 32).await;
    assert!(!member.output().contains(REWIND));
    member.terminate().await;
    let source = connected(broker.source().await).await;
    marked(&broker, 40, 40).await;
    source.close().await;

    broker.send_stamped(40..50, in_minutes(0)).await;
    for offset in [45, 35] {
        broker.commit(&[(0, offset)]).await;
        assert_eq!(first_offset(&broker).await, Some(offset));
    }
    assert_eq!(count_warnings(&[REWIND, &broker.prefix]), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compaction_of_marked_records_causes_no_rewind() {
    let (broker, database) = (start().await, prepared().await);
    let member = Child::member(&broker, &database);
    // Ten keys occur ten times each.
    for _ in 0..10 {
        broker.send_all(0, 0..10).await;
    }
    marked(&broker, 100, 100).await;
    let log = node::log_file(&SHARED.folder, &broker.topic(QUEUE), 0);
    let size = || std::fs::metadata(&log).map_or(u64::MAX, |file| file.len());
    let (full_size, mut end) = (size(), 100);

    let compact_at_once = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "10"),
        ("min.cleanable.dirty.ratio", "0.0"),
    ];
    broker.configure(QUEUE, &compact_at_once).await;
    eventually("the compaction", async || {
        broker.send_all(0, 0..1).await;
        end += 1;
        (size() < full_size / 2).then_some(())
    })
    .await;
    broker.send_all(0, 0..1).await;
    marked(&broker, end + 1, end + 1).await;
    assert!(!member.output().contains(REWIND));
}
