//! Commits Kafka offsets, each with its metadata.
//!
//! Nothing waits for the answer to a commit, which would stop the polling of all partitions while
//! commits fail. librdkafka logs a failure, and the health follows the background commit.

use rdkafka::{
    Offset, Statistics, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::bookmarks::Bookmarks;

/// Passes the bookmarks that have changed since the last call to librdkafka.
pub(super) fn store_offsets<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    bookmarks: &mut Bookmarks,
) -> KafkaResult<()> {
    let mut changed = TopicPartitionList::new();
    let mut needs_commit = false;
    for (partition, bookmark) in bookmarks {
        if let Some((commit, is_urgent)) = bookmark.take_change() {
            let mut element = changed.add_partition(&partition.topic, partition.number);
            element.set_metadata(commit.to_string());
            element.set_offset(Offset::Offset(commit.position.offset))?;
            needs_commit |= is_urgent;
        }
    }

    if changed.count() > 0 {
        client.store_offsets(&changed)?;
        if needs_commit {
            client.commit(&changed, CommitMode::Async)?;
        }
    }
    Ok(())
}

/// Asks for another commit wherever the group's position is still ahead of this member's, and for
/// each halt, because nothing shows whether its commit has succeeded.
pub(super) fn repeat_uncertain_commits(bookmarks: &mut Bookmarks, statistics: &Statistics) {
    for (partition, bookmark) in bookmarks {
        bookmark.needs_commit |= bookmark.describe_halt().is_some();
        if let Some(facts) = partition.facts(statistics) {
            bookmark.needs_commit |= (0..facts.committed_offset).contains(&facts.stored_offset);
        }
    }
}
