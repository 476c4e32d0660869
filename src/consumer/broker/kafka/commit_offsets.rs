//! Commits Kafka offsets, each with its mark. No commit passes a record that is not acknowledged.
//!
//! librdkafka's background commit sends only offsets that have risen, so other changes to a
//! bookmark get a commit of their own. Nothing waits for the answer to a commit, which would stop
//! the polling of all partitions while commits fail. librdkafka logs a failure, and the health
//! follows the background commit.

use std::mem;

use rdkafka::{
    Offset, Statistics, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::{
    bookmarks::{Bookmark, Bookmarks, State},
    unacknowledged::{Partition, Partitions},
};
use crate::consumer::lock;

/// Passes the bookmarks that have changed since the last call to librdkafka.
pub(super) fn store_offsets<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    partitions: &Partitions,
    bookmarks: &Bookmarks,
) -> KafkaResult<()> {
    let positions = partitions.take_changed_positions();
    let mut changed = TopicPartitionList::new();
    let mut needs_commit = false;
    for (partition, bookmark) in lock(bookmarks).iter_mut() {
        let position = positions.get(partition);
        if let Some(position) = position {
            bookmark.advance_to(*position);
        }
        if position.is_some() || bookmark.needs_commit {
            needs_commit |= mem::take(&mut bookmark.needs_commit);
            add(&mut changed, partition, bookmark)?;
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

fn add(
    list: &mut TopicPartitionList,
    partition: &Partition,
    bookmark: &Bookmark,
) -> KafkaResult<()> {
    if let Some(position) = bookmark.position {
        let mut element = list.add_partition(&partition.topic, partition.number);
        element.set_metadata(bookmark.metadata(position));
        element.set_offset(Offset::Offset(position))?;
    }
    Ok(())
}

/// Asks for another commit wherever the group's position is still ahead of this member's, and for
/// each halt, because nothing shows whether its commit has succeeded.
pub(super) fn repeat_uncertain_commits(bookmarks: &Bookmarks, statistics: &Statistics) {
    for (partition, bookmark) in lock(bookmarks).iter_mut() {
        bookmark.needs_commit |= matches!(bookmark.state, State::Halted { .. });
        if let Some(facts) = partition.facts(statistics) {
            bookmark.needs_commit |= (0..facts.committed_offset).contains(&facts.stored_offset);
        }
    }
}
