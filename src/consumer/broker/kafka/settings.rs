//! Derives the settings of a source's three clients from those that the user has given.

use std::time::Duration;

use rdkafka::{ClientConfig, config::RDKafkaLogLevel};

use super::stalls::SAMPLE_INTERVAL;

/// The syslog level of errors, as the setting `log_level` takes it.
const SYSLOG_ERROR: &str = "3";

/// Settings that suit an application's own producer, but with which a dead letter could be refused,
/// delayed beyond its time limit, or never confirmed.
const IGNORED_FOR_DEAD_LETTERS: [&str; 8] = [
    "transactional.id",
    // These two conflict with settings that a consumer may have, such as `max.in.flight`.
    "enable.idempotence",
    "enable.gapless.guarantee",
    "delivery.report.only.error",
    "linger.ms",
    "queue.buffering.max.ms",
    "queue.buffering.max.kbytes",
    "queue.buffering.max.messages",
];

/// librdkafka fetches again only once its queue is below 4 MiB, instead of 64. It would then also
/// limit a fetch to that size, and serve only a few partitions at a time, so a fetch keeps its 50.
const QUEUE_LIMITS: [(&str, &str); 2] = [
    ("queued.max.messages.kbytes", "4096"),
    ("fetch.max.bytes", "52428800"),
];

/// What `auto.offset.reset` says about a partition in which the group has no valid offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResetPolicy {
    Earliest,
    Latest,
    Error,
}

/// The user's settings for librdkafka, on top of our defaults.
#[derive(Clone)]
pub(super) struct Settings(ClientConfig);

impl Settings {
    pub(super) fn new(
        settings: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        let mut config = ClientConfig::new();
        config.set("auto.offset.reset", "earliest");
        config.set("auto.commit.interval.ms", "1000");
        config.set("check.crcs", "true");
        config.set("fetch.wait.max.ms", "500");
        // By default, librdkafka buffers 100,000 messages and then stops fetching for a second.
        config.set("queued.min.messages", "10000");
        config.set("fetch.queue.backoff.ms", "10");
        for (key, value) in settings {
            let key: String = key.into();
            // librdkafka takes both names for one setting, and would get them in a random order.
            match key.as_str() {
                "topic.auto.offset.reset" => config.set("auto.offset.reset", value),
                _ => config.set(key, value),
            };
        }
        Self(config)
    }

    /// The name of a required setting that has no value.
    pub(super) fn missing(&self) -> Option<&'static str> {
        let is_missing = |name: &&str| self.0.get(name).is_none_or(str::is_empty);
        ["bootstrap.servers", "group.id"]
            .into_iter()
            .find(is_missing)
    }

    /// Whether `client.id` would make librdkafka's statistics invalid JSON, because they contain it
    /// without escapes. The consumer's health depends on them.
    pub(super) fn has_unusable_client_id(&self) -> bool {
        let id = self.0.get("client.id").unwrap_or_default();
        id.contains(['"', '\\']) || id.contains(char::is_control)
    }

    /// The creation of the other clients refuses a value that librdkafka does not know.
    pub(super) fn reset_policy(&self) -> ResetPolicy {
        let reset = self.0.get("auto.offset.reset").unwrap_or_default();
        match reset.trim().to_lowercase().as_str() {
            "latest" | "largest" | "end" => ResetPolicy::Latest,
            "error" => ResetPolicy::Error,
            _ => ResetPolicy::Earliest,
        }
    }

    /// Whether the group uses the protocol that came with Kafka 4.
    pub(super) fn has_consumer_protocol(&self) -> bool {
        let protocol = self.0.get("group.protocol").unwrap_or_default();
        protocol.eq_ignore_ascii_case("consumer")
    }

    /// How long a broker may hold back its response to a fetch.
    pub(super) fn fetch_wait(&self) -> Duration {
        self.duration("fetch.wait.max.ms")
    }

    /// The time between two commits in the background.
    pub(super) fn commit_interval(&self) -> Duration {
        self.duration("auto.commit.interval.ms")
    }

    /// Reads a setting that has a default above. librdkafka refuses a value that is not a number.
    fn duration(&self, name: &str) -> Duration {
        let millis = self
            .0
            .get(name)
            .and_then(|millis| millis.trim().parse().ok());
        Duration::from_millis(millis.unwrap_or_default())
    }

    /// The settings of the group's member.
    pub(super) fn for_member(&self) -> ClientConfig {
        let mut config = self.0.clone();
        // Make librdkafka commit only the offsets that we store, not those it has merely fetched.
        config.set("enable.auto.commit", "true");
        config.set("enable.auto.offset.store", "false");
        // The source applies the user's policy. librdkafka's own reset can overrule a later seek,
        // which shows only if it goes backwards. With `error`, it would not name the partition.
        config.set("auto.offset.reset", "earliest");
        let interval_ms = SAMPLE_INTERVAL.as_millis().to_string();
        config.set("statistics.interval.ms", interval_ms);
        // librdkafka derives these sizes from each other, so a user who sets one decides them all.
        let sizes = [
            "queued.max.messages.kbytes",
            "fetch.max.bytes",
            "message.max.bytes",
        ];
        if sizes.iter().all(|name| config.get(name).is_none()) {
            for (name, value) in QUEUE_LIMITS {
                config.set(name, value);
            }
        }
        // `Group::log` needs librdkafka's warnings, even if the application filters them out.
        if (config.log_level as i32) < RDKafkaLogLevel::Warning as i32 {
            config.set_log_level(RDKafkaLogLevel::Warning);
        }
        config
    }

    /// The settings of a client that only asks questions.
    pub(super) fn for_inspector(&self) -> ClientConfig {
        let mut config = self.0.clone();
        config.remove("group.id").remove("statistics.interval.ms");
        config
    }

    /// The settings of the producer of dead letters.
    pub(super) fn for_producer(&self) -> ClientConfig {
        let mut config = self.0.clone();
        for name in IGNORED_FOR_DEAD_LETTERS {
            config.remove(name);
        }
        // Log only errors: the dead-letter producer would warn about every consumer-only setting.
        config.set("log_level", SYSLOG_ERROR);
        config.set_log_level(RDKafkaLogLevel::Error);
        // The original is acknowledged after its dead letter, which must not be lost afterwards.
        override_all(&mut config, ["acks", "request.required.acks"], "all");
        // Time out before `ANSWER_TIMEOUT`, after which the consumer retries the dead letter.
        let timeout = ["message.timeout.ms", "delivery.timeout.ms"];
        override_all(&mut config, timeout, "9000");
        // Leave the limit on the size of a message to the broker.
        config.set("message.max.bytes", "100000000");
        config
    }
}

/// Sets a topic setting under all of its names, because they reach librdkafka in a random order.
fn override_all(config: &mut ClientConfig, names: [&str; 2], value: &str) {
    for name in names {
        config.remove(&format!("topic.{name}")).set(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_that_the_user_sets_does_not_conflict_with_the_default_limits_of_the_queue() {
        for size in [
            ("message.max.bytes", "100000000"),
            ("queued.max.messages.kbytes", "1024"),
        ] {
            let config = Settings::new([size]).for_member();
            assert_eq!(config.get("fetch.max.bytes"), None, "{size:?}");
        }
    }

    #[test]
    fn no_setting_keeps_a_dead_letter_from_waiting_for_all_replicas() {
        for name in ["acks", "request.required.acks", "topic.acks"] {
            // Each try passes the settings in another order.
            for _ in 0..20 {
                let config = Settings::new([(name, "0")]).for_producer();
                let acks = config.create_native_config().unwrap().get("acks");
                assert_eq!(acks.unwrap(), "-1", "{name}");
            }
        }
    }
}
