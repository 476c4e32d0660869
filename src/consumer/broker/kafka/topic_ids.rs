//! Remembers the ids of the subscribed topics for as long as a source runs. Kafka deletes a group's
//! offsets together with their topic, so the commits alone do not always show that a topic is new.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use uuid::Uuid;

use super::survey::Survey;

/// Within this time after a topic was created again, the group has committed an offset in each of
/// its partitions. One that lacks an offset later on has been added since.
const REASSIGNMENT_TIME: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct TopicIds {
    /// Each id, and when it was asked for.
    present: HashMap<String, (Uuid, Instant)>,
    /// The id that a topic had before, and when the change was noticed.
    replaced: HashMap<String, (Uuid, Instant)>,
    has_warned: bool,
}

impl TopicIds {
    /// The id of the topic that the group was reading, if a partition has no offset.
    pub(super) fn last_read(&self, topic: &str) -> Option<Uuid> {
        let replaced = self.replaced.get(topic);
        let recent = replaced.filter(|(_, at)| at.elapsed() < REASSIGNMENT_TIME);
        recent.or(self.present.get(topic)).map(|(id, _)| *id)
    }

    /// Notes the ids in a survey, and returns whether a topic has been created again.
    pub(super) fn learn(&mut self, survey: &Survey) -> bool {
        self.warn_of_limits(survey);
        let mut has_changed = false;
        for (topic, id) in survey.topic_ids.iter().filter(|(_, id)| !id.is_nil()) {
            let new = (*id, survey.asked_at);
            let known = self.present.entry(topic.clone()).or_insert(new);
            // The survey of an assignment can overtake an earlier one.
            if known.1 < survey.asked_at {
                let (old, _) = std::mem::replace(known, new);
                if old != *id {
                    self.replaced.insert(topic.clone(), (old, Instant::now()));
                    has_changed = true;
                }
            }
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
