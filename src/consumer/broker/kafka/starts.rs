//! Decides where a member starts in the partitions that it is assigned:
//!
//! 1. At the group's offset, unless the partition is halted or its topic was created again.
//! 2. Without such an offset, where `auto.offset.reset` says.

use std::time::Duration;

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::{
    bookmarks::{Bookmark, Bookmarks},
    errors::Ending,
    metadata::{self, Commit},
    partition::Partition,
    settings::ResetPolicy,
    survey::Survey,
    topic_ids::TopicIds,
};

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the bookmarks of these partitions, and why the run must end, if it must. Writes their
/// starts into `assigned`, which librdkafka is about to apply. Fails if the group's offsets cannot
/// be read.
pub(super) fn choose<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    assigned: &TopicPartitionList,
    survey: &Survey,
    topic_ids: &TopicIds,
    policy: ResetPolicy,
) -> KafkaResult<(Bookmarks, Option<Ending>)> {
    let commits = client.committed_offsets(assigned.clone(), COORDINATOR_TIMEOUT)?;
    // A member has received the cluster's id before it joins, if the cluster has one.
    let cluster_id = client.client().fetch_cluster_id(Duration::ZERO);

    let (mut bookmarks, mut ending) = (Bookmarks::new(), None);
    for commit in commits.elements() {
        // After an error the offset is invalid too, although the group may have a position.
        commit.error()?;
        let partition = Partition::of(&commit);
        let place = metadata::place_of(cluster_id.as_deref().unwrap_or(""), &partition.topic);
        let topic_id = topic_ids.last_read(&partition.topic);
        let mut bookmark = Bookmark::new(partition.clone(), place, topic_id, survey.asked_at);
        if let Offset::Offset(offset) = commit.offset() {
            bookmark.resume(Commit::read(offset, commit.metadata(), place));
        } else if survey
            .topic_id(&partition.topic)
            .is_none_or(|id| Some(id) == topic_id)
        {
            // A topic that was created again is read from its beginning under any policy.
            ending = ending.or(report_missing_offset(&partition, survey, policy));
        }
        ending = ending.or(bookmark.compare(survey, policy));

        if let Some(mut element) = assigned.find_partition(&partition.topic, partition.number) {
            element.set_offset(bookmark.start())?;
        }
        bookmarks.insert(partition, bookmark);
    }
    Ok((bookmarks, ending))
}

/// Warns about the records that a group without an offset misses, or ends the run.
fn report_missing_offset(
    partition: &Partition,
    survey: &Survey,
    policy: ResetPolicy,
) -> Option<Ending> {
    let missing = format!("the consumer group has no offset in {partition}");
    match (policy, survey.log(partition)) {
        (ResetPolicy::Error, _) => return Some(Ending::NoValidOffset(missing)),
        (ResetPolicy::Latest, _) => tracing::warn!(
            "{missing}, and starts at its end because auto.offset.reset is latest; earlier records \
             are not processed"
        ),
        (ResetPolicy::Earliest, Some(log)) if log.oldest > 0 => tracing::warn!(
            offset = log.oldest,
            "{missing}, and Kafka has already deleted the records before the offset shown in this \
             log line. Unless the group is new, its offsets have expired, and it may have missed \
             some of those records"
        ),
        (ResetPolicy::Earliest, _) => {}
    }
    None
}
