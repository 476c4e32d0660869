//! Decides where a member starts in the partitions that it is assigned:
//!
//! 1. At the group's offset, unless the check of the log moves or halts the partition.
//! 2. Without such an offset, where `auto.offset.reset` says. The end is committed at once, or the
//!    next owner would start at a later end, and skip the records in between.

use std::{collections::HashMap, time::Duration};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::{
    bookmarks::{Bookmark, State},
    log_checks,
    log_ends::{self, Inspector, REQUEST_TIMEOUT},
    rewinds::Decision,
    settings::Settings,
    unacknowledged::Partition,
};

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the bookmarks of these partitions, and writes their starts into `assigned`, which
/// librdkafka is about to apply. Fails if the group's offsets cannot be read.
pub(super) fn choose<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    inspector: &Inspector,
    settings: &Settings,
    assigned: &TopicPartitionList,
) -> KafkaResult<HashMap<Partition, Bookmark>> {
    let mut bookmarks = HashMap::new();
    let commits = client.committed_offsets(assigned.clone(), COORDINATOR_TIMEOUT)?;
    for commit in commits.elements() {
        // After an error the offset is invalid too, although the group may have a position.
        commit.error()?;
        let partition = Partition::of(&commit);
        let bookmark = match commit.offset() {
            Offset::Offset(offset) => Bookmark::committed(offset, commit.metadata()),
            _ => Bookmark::default(),
        };
        if let (State::Halted { cut }, Some(position)) = (bookmark.state, bookmark.position) {
            tracing::warn!("{}", Decision::HaltAt(cut).describe(&partition, position));
        }
        bookmarks.insert(partition, bookmark);
    }
    warn_where_missing(inspector, settings, &bookmarks);

    let mut bookmarks = log_checks::check_alone(inspector, settings, bookmarks, REQUEST_TIMEOUT);
    for (partition, bookmark) in &mut bookmarks {
        let start = match bookmark.state {
            // Nothing is read there, and a position outside the log could end the run.
            State::Halted { .. } => Some(Offset::End),
            _ => bookmark.position.map(Offset::Offset),
        };
        if let Some(start) = start
            && let Some(mut element) = assigned.find_partition(&partition.topic, partition.number)
        {
            element.set_offset(start)?;
        }
        if bookmark.state == State::Moved {
            bookmark.state = State::Reading;
        }
    }
    Ok(bookmarks)
}

/// Warns about the records that a group without an offset misses.
fn warn_where_missing(
    inspector: &Inspector,
    settings: &Settings,
    bookmarks: &HashMap<Partition, Bookmark>,
) {
    let is_missing = |partition: &&Partition| bookmarks[*partition].position.is_none();
    let missing = bookmarks.keys().filter(is_missing);
    if settings.starts_at_end() {
        for partition in missing {
            tracing::warn!(
                "the consumer group has no offset in {partition}, and starts at its end because \
                 auto.offset.reset is latest; earlier records are not processed"
            );
        }
        return;
    }

    let beginnings = log_ends::ask(inspector, missing, Offset::Beginning, REQUEST_TIMEOUT);
    for (partition, oldest) in beginnings.unwrap_or_default() {
        if let Ok(offset @ 1..) = oldest {
            tracing::warn!(
                offset,
                "the consumer group has no offset in {partition}, and Kafka has already deleted \
                 the records before the offset shown in this log line. Unless the group is new, \
                 its offsets have expired, and it may have missed some of those records"
            );
        }
    }
}
