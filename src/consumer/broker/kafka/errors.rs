//! Decides what ends a client or the run, and adds the remedy to the text of librdkafka's errors.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

/// Fragments of OpenSSL's errors that mean that the client or the broker refused a certificate.
const BAD_CERTIFICATE: [&str; 5] = [
    "verify failed",
    "alert bad certificate",
    "alert certificate",
    "alert unsupported certificate",
    "alert unknown ca",
];

/// Why a client must stop polling.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// A new client must take over, and start at the committed offsets.
    NewClient(&'static str),
    /// The run ends, because `auto.offset.reset` is `error`.
    NoValidOffset(String),
}

/// What an error means for the consumer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Consequence {
    /// librdkafka recovers automatically.
    Continue,
    /// The consumer reports an outage until the brokers know its topics again.
    Reconnect(String),
    /// The run ends.
    Stop(String),
    /// The run ends, because librdkafka would skip a batch. The earlier records are sound.
    StopAtBatch(String),
}

/// Classifies an error. `reason` is librdkafka's text for it.
pub(super) fn consequence_of(error: &KafkaError, reason: &str) -> Consequence {
    let Some(code) = error.rdkafka_error_code() else {
        return Consequence::Continue;
    };
    let text = format!("{error}: {reason}");
    let is_about_certificate = BAD_CERTIFICATE.iter().any(|text| reason.contains(text));
    let is_fatal = matches!(error, KafkaError::MessageConsumptionFatal(_));

    match code {
        Code::FencedInstanceId | Code::UnreleasedInstanceId => Consequence::Stop(format!(
            "another member of the Kafka consumer group has the same group.instance.id; give each \
             process its own. If that member has crashed, start again after its session has \
             expired. {text}"
        )),
        // Kafka also gives this answer for a group that it cannot convert to the consumer protocol.
        Code::GroupIdNotFound if is_fatal => Consequence::Stop(format!(
            "the Kafka consumer group has refused this member; if you are changing to \
             group.protocol = consumer, stop the old members first. {text}"
        )),
        // The client is unusable, and a new one would be refused for the same reason.
        _ if is_fatal => Consequence::Stop(text),

        // Under TLS 1.3, the broker's refusal arrives after the handshake, as a transport error.
        Code::SSL | Code::BrokerTransportFailure if is_about_certificate => {
            Consequence::Stop(format!(
                "a TLS certificate was refused; check ssl.ca.location, and that the broker trusts \
                 the client's certificate, and that no certificate has expired. {text}"
            ))
        }
        // A broken handshake has this code too. librdkafka begins the errors that no broker has
        // sent with "Local: ".
        Code::Authentication if !reason.contains("Local: ") => Consequence::Stop(text),
        Code::SaslAuthenticationFailed
        | Code::TopicAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::InvalidSessionTimeout
        | Code::InconsistentGroupProtocol => Consequence::Stop(text),

        // A response that is not in Kafka's protocol has this code too, but concerns no record.
        Code::BadMessage if reason.contains("Receive failed") => Consequence::Continue,
        // librdkafka reports a sound batch that is too large in the same way as a damaged one.
        Code::BadCompression => Consequence::StopAtBatch(format!(
            "a batch of Kafka records cannot be decompressed, and the group's offset stays before \
             it. A sound batch that is too large causes this error too, so first raise \
             receive.message.max.bytes. If that does not help, see \"A damaged record\" in \
             docs/kafka.md. {text}"
        )),
        Code::BadMessage | Code::NotImplemented => Consequence::StopAtBatch(format!(
            "a batch of Kafka records is damaged or cannot be decoded, and the group's offset \
                 stays before it; see \"A damaged record\" in docs/kafka.md. {text}"
        )),

        Code::AllBrokersDown | Code::UnknownTopicOrPartition | Code::Authentication | Code::SSL => {
            Consequence::Reconnect(text)
        }
        _ => Consequence::Continue,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_does_not_end_the_run_although_its_code_could() {
        for (code, reason) in [
            (Code::SSL, "SSL handshake failed: unexpected eof"),
            (
                Code::SSL,
                "unexpected message: see ssl.certificate.location",
            ),
            (Code::BrokerTransportFailure, "Connection refused"),
            (Code::Authentication, "Local: Broker transport failure"),
            (Code::BadMessage, "Receive failed: Invalid response size"),
        ] {
            let consequence = consequence_of(&KafkaError::MessageConsumption(code), reason);
            assert!(
                matches!(
                    consequence,
                    Consequence::Continue | Consequence::Reconnect(_)
                ),
                "{consequence:?}"
            );
        }
    }

    #[test]
    fn every_fatal_error_ends_the_run() {
        for code in [Code::GroupMaxSizeReached, Code::UnsupportedVersion] {
            let consequence = consequence_of(&KafkaError::MessageConsumptionFatal(code), "");
            assert!(matches!(consequence, Consequence::Stop(_)), "{code}");
        }
    }
}
