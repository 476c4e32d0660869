//! Decides where a member starts in the partitions that it is assigned:
//!
//! 1. At the group's offset, or earlier if the log contradicts the mark that was committed with it.
//! 2. Without such an offset, where `auto.offset.reset` says. The end is committed at once, or the
//!    next owner would start at a later end, and skip the records in between.

use std::{collections::HashMap, time::Duration};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::{
    bookmarks::Bookmark,
    log_checks,
    log_ends::{self, Inspector, REQUEST_TIMEOUT},
    mark::Mark,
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
        let position = commit.offset().to_raw().filter(|offset| *offset >= 0);
        let mark = Mark::parse(commit.metadata()).unwrap_or_default();
        bookmarks.insert(Partition::of(&commit), Bookmark::new(position, mark));
    }
    start_where_missing(inspector, settings, &mut bookmarks);

    let mut bookmarks = log_checks::check_alone(inspector, settings, bookmarks, REQUEST_TIMEOUT);
    for (partition, bookmark) in &mut bookmarks {
        if let Some(position) = bookmark.position
            && let Some(mut start) = assigned.find_partition(&partition.topic, partition.number)
        {
            start.set_offset(Offset::Offset(position))?;
        }
        bookmark.is_rewound = false;
    }
    Ok(bookmarks)
}

/// Warns about the records that a group without an offset misses. If it starts at the end, that
/// becomes its position. A log that does not answer is left to librdkafka.
fn start_where_missing(
    inspector: &Inspector,
    settings: &Settings,
    bookmarks: &mut HashMap<Partition, Bookmark>,
) {
    let starts_at_end = settings.starts_at_end();
    let edge = if starts_at_end {
        Offset::End
    } else {
        Offset::Beginning
    };
    let is_missing = |partition: &&Partition| bookmarks[*partition].position.is_none();
    let missing: Vec<_> = bookmarks.keys().filter(is_missing).cloned().collect();
    let edges = log_ends::ask(inspector, &missing, edge, REQUEST_TIMEOUT);
    let mut edges = edges.unwrap_or_default();

    for partition in missing {
        let offset = edges.remove(&partition).and_then(Result::ok);
        if starts_at_end {
            tracing::warn!(
                offset,
                "the consumer group has no offset in {partition}, and starts at its end because \
                 auto.offset.reset is latest; earlier records are not processed"
            );
            let mut bookmark = Bookmark::new(offset, Mark::default());
            bookmark.needs_commit = true;
            bookmarks.insert(partition, bookmark);
        } else if offset > Some(0) {
            tracing::warn!(
                offset,
                "the consumer group has no offset in {partition}, and Kafka has already deleted \
                 the records before the offset shown in this log line. Unless the group is new, \
                 its offsets have expired, and it may have missed some of those records"
            );
        }
    }
}
