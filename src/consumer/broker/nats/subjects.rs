//! The subjects that a JetStream consumer receives.

use async_nats::jetstream::consumer::Config;

/// The consumer's filters. A consumer without one gets a filter that matches every subject.
pub(super) fn filters(config: &Config) -> Vec<String> {
    if !config.filter_subject.is_empty() {
        vec![config.filter_subject.clone()]
    } else if !config.filter_subjects.is_empty() {
        config.filter_subjects.clone()
    } else {
        vec![">".to_owned()]
    }
}

/// Whether the consumer receives the messages of this subject.
pub(super) fn consumer_receives(config: &Config, subject: &str) -> bool {
    filters(config)
        .iter()
        .any(|filter| filter_matches(filter, subject))
}

/// Whether a message can be published to this subject: it has no wildcard and no empty part.
pub(super) fn is_literal(subject: &str) -> bool {
    subject
        .split('.')
        .all(|token| !matches!(token, "*" | ">" | ""))
}

/// Whether a filter matches a subject. `*` matches one token, and `>` all remaining ones.
fn filter_matches(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for pattern in filter.split('.') {
        match tokens.next() {
            Some(_) if pattern == ">" => return true,
            Some(token) if pattern == "*" || pattern == token => {}
            Some(_) | None => return false,
        }
    }
    tokens.next().is_none()
}
