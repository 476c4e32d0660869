//! Remembers the ids of the subscribed topics for as long as a source runs. Kafka deletes a group's
//! offsets together with their topic, so the commits alone do not always show that a topic is new.

use std::collections::HashMap;

use uuid::Uuid;

use super::survey::Survey;

#[derive(Default)]
pub(super) struct TopicIds {
    first: HashMap<String, Uuid>,
    latest: HashMap<String, Uuid>,
    has_warned: bool,
}

impl TopicIds {
    /// The id that a topic had when this source first saw it.
    pub(super) fn first(&self, topic: &str) -> Option<Uuid> {
        self.first.get(topic).copied()
    }

    /// Notes the ids in a survey, and returns whether a topic has been created again.
    pub(super) fn learn(&mut self, survey: &Survey) -> bool {
        self.warn_of_limits(survey);
        let mut has_changed = false;
        for (topic, id) in survey.topic_ids.iter().filter(|(_, id)| !id.is_nil()) {
            self.first.entry(topic.clone()).or_insert(*id);
            let old = self.latest.insert(topic.clone(), *id);
            has_changed |= old.is_some_and(|old| old != *id);
        }
        has_changed
    }

    /// Says once what the consumer cannot notice on this broker.
    fn warn_of_limits(&mut self, survey: &Survey) {
        // A survey without logs could name only one of the limits.
        let mut logs = survey.logs.values().flatten().peekable();
        if self.has_warned || logs.peek().is_none() {
            return;
        }
        let lacks_epochs = logs.any(|log| log.leader_epoch.is_none());
        let lacks_ids = survey.topic_ids.values().any(Uuid::is_nil);
        let (facts, change) = match (lacks_epochs, lacks_ids) {
            (true, true) => (
                "leader epochs or topic ids",
                "a log is cut or its topic replaced",
            ),
            (true, false) => ("leader epochs", "a log is cut"),
            (false, true) => ("topic ids", "a topic is replaced"),
            (false, false) => return,
        };
        tracing::warn!(
            "the Kafka broker reports no {facts}, so the consumer cannot notice if {change} and \
             then filled beyond the group's offset; records would be skipped in that case"
        );
        self.has_warned = true;
    }
}
