//! Checks the topics of a source. The functions that ask a broker block until it answers.

use std::time::Duration;

use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, ResourceSpecifier},
    consumer::Consumer,
    error::RDKafkaErrorCode as Code,
};
use tokio::runtime::Handle;

use super::survey::{Inspector, Silent};
use crate::consumer::{BoxError, broker::source::SourceError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// This request is made only once, and on a new connection.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Refuses a name that no topic can have. librdkafka would take some of them for patterns.
pub(super) fn check_name(topic: &str) -> Result<(), BoxError> {
    let is_legal = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    if topic.is_empty() || !topic.chars().all(is_legal) {
        return Err(format!(
            "{topic:?} is not the name of a Kafka topic, and patterns are not supported; list \
             each topic by its name"
        )
        .into());
    }
    Ok(())
}

/// Fails permanently if a topic is missing or not accessible, and transiently if the request
/// fails. Other errors that the broker reports for a topic are ignored.
pub(super) fn check_existence(inspector: &Inspector, topics: &[String]) -> Result<(), SourceError> {
    for topic in topics {
        let metadata = inspector.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
        let Some(error) = metadata.topics().iter().find_map(|topic| topic.error()) else {
            continue;
        };

        let code = Code::from(error);
        if matches!(
            code,
            Code::UnknownTopicOrPartition | Code::InvalidTopic | Code::TopicAuthorizationFailed
        ) {
            let reason =
                format!("the Kafka topic {topic:?} does not exist or is not accessible: {code}");
            return Err(SourceError::permanent(reason));
        }
    }
    Ok(())
}

/// Reads a topic's `cleanup.policy`. The client may lack the permission for that.
pub(super) fn cleanup_policy(
    config: &ClientConfig,
    topic: &str,
    runtime: &Handle,
) -> Option<String> {
    let admin: AdminClient<_> = config.create_with_context(Silent).ok()?;
    let options = AdminOptions::new().request_timeout(Some(DESCRIBE_TIMEOUT));
    let topics = [ResourceSpecifier::Topic(topic)];
    let request = admin.describe_configs(&topics, &options);
    let settings = runtime.block_on(request).ok()?.pop()?.ok()?;
    settings.get("cleanup.policy")?.value.clone()
}
