//! The name of a Kafka partition.

use std::fmt;

use rdkafka::{Statistics, statistics, topic_partition_list::TopicPartitionListElem};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) number: i32,
}

impl Partition {
    pub(super) fn of(element: &TopicPartitionListElem<'_>) -> Self {
        Self {
            topic: element.topic().to_owned(),
            number: element.partition(),
        }
    }

    /// What librdkafka's statistics say about this partition.
    pub(super) fn facts<'a>(
        &self,
        statistics: &'a Statistics,
    ) -> Option<&'a statistics::Partition> {
        let topic = statistics.topics.get(&self.topic)?;
        topic.partitions.get(&self.number)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, number } = self;
        write!(f, "partition {number} of the Kafka topic {topic:?}")
    }
}
