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
    // Under the consumer protocol, the broker sets this time.
    if broker.config.get("group.protocol").is_none() {
        broker.config.set("session.timeout.ms", "120000");
    }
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

/// A new client must not fail a readiness probe.
fn assert_never_starts_again(member: &Child) {
    let output = member.output();
    let (_, since_working) = output.split_once("status: Working").unwrap();
    assert!(!since_working.contains("status: Starting"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_created_again_and_filled_unseen_is_read_from_its_start() {
    let check = async |protocol, reset| {
        let (mut broker, database) = (start().await, prepared().await);
        broker.config.set("auto.offset.reset", reset);
        broker.use_protocol(protocol);
        broker.commit(&[(0, 0)]).await;
        let member = member_at_25(&mut broker, &database).await;
        member.reports("Working").await;

        member.signal("STOP");
        broker.create_again().await;
        broker.send_stamped(25..85, in_minutes(0)).await;
        member.signal("CONT");

        worked(&database, 85).await;
        broker.committed(0, 60).await;
        member.reports("Working").await;
        assert_eq!(member.output().matches(REWIND).count(), 1);
        assert_never_starts_again(&member);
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
        member.signal("STOP");
        broker.create_again().await;
        broker.send_stamped(25..30, in_minutes(first_minutes)).await;
        broker.send_stamped(30..35, in_minutes(last_minutes)).await;
        member.signal("CONT");

        worked(&database, 35).await;
        broker.committed(0, 10).await;
    };
    tokio::join!(check([-120, -120]), check([-30, -30]), check([-120, -30]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_created_again_with_old_records_halts_until_the_reset() {
    let check = async |protocol| {
        let (mut broker, database) = (start().await, prepared().await);
        broker.use_protocol(protocol);
        let member = member_at_25(&mut broker, &database).await;
        member.signal("STOP");
        broker.create_again().await;
        broker.send_stamped(25..85, in_minutes(OLD_MINUTES)).await;
        member.signal("CONT");
        member.reports("the whole log was replaced").await;
        member.terminate().await;

        let member = Child::member(&broker, &database);
        member.reports(HALT).await;
        member.terminate().await;

        broker.commit(&[(0, 0)]).await;
        let _member = Child::member(&broker, &database);
        broker.committed(0, 60).await;
        assert_worked_once_in_order(&database, 85).await;
    };
    tokio::join!(check("range"), check("consumer"));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_running_members_skip_nothing_of_a_topic_that_is_created_again() {
    let check = async |(protocol, reset)| {
        let (mut broker, database) = (start().await, prepared().await);
        broker.use_protocol(protocol);
        broker.config.set("auto.offset.reset", reset);
        broker.commit(&[(0, 0)]).await;
        let first = member_at_25(&mut broker, &database).await;
        let second = Child::member(&broker, &database);
        second.reports("Working").await;
        first.reports("Working").await;
        broker.publish(&numbered(100..130, 20)).await;
        worked(&database, 55).await;

        broker.create_again().await;
        broker.send_stamped(25..85, in_minutes(-2)).await;
        worked(&database, 115).await;
        broker.committed(0, 60).await;
        assert_worked_once_in_order(&database, 115).await;
        for member in [first, second] {
            member.reports("Working").await;
            assert_never_starts_again(&member);
        }
    };
    let cases = [
        ("consumer", "earliest"),
        ("consumer", "latest"),
        ("range", "latest"),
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
    broker.committed(0, 31).await;
    let aborted = broker.send_in_transaction(0, 30..40).await;
    aborted.abort_transaction(PATIENCE).unwrap();
    broker.send_stamped(40..50, in_minutes(-10)).await;
    broker.committed(0, 52).await;

    assert_worked_once_in_order(&database, 15).await;
    assert!(!member.output().contains(REWIND) && !member.output().contains(HALT));
}

#[tokio::test(flavor = "multi_thread")]
async fn old_and_future_timestamps_deleted_records_and_a_reset_cause_no_rewind() {
    let (broker, database) = (start().await, prepared().await);
    let member = Child::member(&broker, &database);
    for (first, minutes) in [(0, -1), (10, -600), (20, 50), (30, -1)] {
        let end = first + 10;
        broker.send_stamped(first..end, in_minutes(minutes)).await;
        broker.committed(0, end as u64).await;
    }
    broker.delete_records(0, 32).await;
    assert!(!member.output().contains(REWIND));
    member.terminate().await;

    broker.send_stamped(40..50, in_minutes(0)).await;
    for offset in [45, 35] {
        broker.commit(&[(0, offset)]).await;
        assert_eq!(first_offset(&broker).await, Some(offset));
    }
    assert_eq!(count_warnings(&[REWIND, &broker.prefix]), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compaction_of_processed_records_causes_no_rewind() {
    let (broker, database) = (start().await, prepared().await);
    let member = Child::member(&broker, &database);
    // Ten keys occur ten times each.
    for _ in 0..10 {
        broker.send_all(0, 0..10).await;
    }
    broker.committed(0, 100).await;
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
    broker.committed(0, end + 1).await;
    assert!(!member.output().contains(REWIND));
}
