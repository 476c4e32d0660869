//! What a commit records, and what a later owner of the partition makes of it.

use uuid::Uuid;

use super::{
    forgotten::HALT,
    replaced_logs::{first_offset, in_minutes},
    *,
};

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

/// The metadata of format 4 for the offset 20, with these further fields. Later versions must still
/// understand it, so do not change it.
pub(super) async fn format_4(broker: &Kafka, fields: &str) -> String {
    let cluster = broker.ask(|it| it.client().fetch_cluster_id(PATIENCE));
    let name = format!("{} {}", cluster.await.unwrap(), broker.topic(QUEUE));
    let (_, place) = Uuid::new_v5(&Uuid::nil(), name.as_bytes()).as_u64_pair();
    format!("inboxd:4 20 reading place={place:x} {fields}")
}

/// The id of no real topic.
pub(super) const OTHER_TOPIC: &str = "topic=11111111111111111111111111111111";

/// An epoch that no leader has reached.
const LATER_EPOCH: &str = "epoch=7 since=10 previous=0";

#[tokio::test(flavor = "multi_thread")]
async fn a_group_continues_at_the_offset_that_an_earlier_version_or_another_program_has_committed()
{
    let check = async |metadata: &str| {
        let broker = start().await;
        broker.send_stamped(0..40, in_minutes(-5)).await;
        commit_with(&broker, 30, metadata).await;
        assert_eq!(first_offset(&broker).await, Some(30), "{metadata}");
        assert_eq!(count_warnings(&["outside the log", &broker.prefix]), 0);

        let written = self::metadata(&broker).await;
        assert!(
            written.starts_with("inboxd:4 31 reading place="),
            "{written}"
        );
    };
    let cases = [
        "inboxd:3 30 reading",
        "inboxd:3 30 reading 10 1799000000000 30 1799000001000 30",
        "inboxd:3 35 halted 5 10 1799000000000 35 1799000001000 35",
        "inboxd:2 1799000000000 10 30 30",
        "inboxd:1 1799000000000 30 30",
        "AgAAAYvP5WgA",
    ];
    futures_util::future::join_all(cases.map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_halt_of_an_earlier_version_stays() {
    let (broker, database) = (start().await, prepared().await);
    broker.send_stamped(0..40, in_minutes(-5)).await;
    let halt = "inboxd:3 30 halted 25 10 1799000000000 30 1799000001000 30";
    commit_with(&broker, 30, halt).await;

    for _ in 0..2 {
        let member = Child::member(&broker, &database);
        member
            .reports("offset is 30, but the log has ended or changed at offset 25")
            .await;
        member.terminate().await;
    }
    assert!(
        metadata(&broker)
            .await
            .starts_with("inboxd:4 30 halted 25 ")
    );
    assert_worked_once_in_order(&database, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_epoch_above_the_leaders_halts_the_partition_as_after_the_restore_of_a_broker() {
    let (broker, database) = (start().await, prepared().await);
    broker.send_all(0, 0..30).await;
    commit_with(&broker, 20, &format_4(&broker, LATER_EPOCH).await).await;

    let member = Child::member(&broker, &database);
    member.reports(HALT).await;
    member.reports("--to-offset 10`").await;
    assert_worked_once_in_order(&database, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_with_the_same_offsets_continues_although_its_id_and_its_epochs_differ() {
    let (original, mirror) = (start().await, start().await);
    let copied = format_4(&original, &format!("{OTHER_TOPIC} {LATER_EPOCH}")).await;
    mirror.send_all(0, 0..30).await;
    commit_with(&mirror, 20, &copied).await;
    assert_eq!(first_offset(&mirror).await, Some(20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_commits_no_record_that_is_still_in_a_buffer() {
    let broker = start().await;
    broker.send_stamped(0..500, in_minutes(0)).await;
    for offset in 0..3 {
        assert_eq!(first_offset(&broker).await, Some(offset));
    }
}
