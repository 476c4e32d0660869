//! The events that report the beginning and the end of a problem.

use chrono::{DateTime, Utc};

use super::title;
use crate::service::{
    format,
    inbox::QualifiedName,
    postgres::{Event, EventKind, OpenProblem},
};

pub(super) fn began(problem: &OpenProblem, inboxes: &[QualifiedName]) -> Event {
    let description = title(inboxes, &problem.title);
    let mut event = Event::new(EventKind::ProblemBegan, None, description);
    event.level = problem.level;
    if !problem.detail.is_empty() {
        event.detail = Some(problem.detail.clone());
    }
    event
}

pub(super) fn ended(problem: &OpenProblem, inboxes: &[QualifiedName], at: DateTime<Utc>) -> Event {
    let description = format!(
        "Ended after {}: {}",
        format::elapsed(at - problem.since),
        title(inboxes, &problem.title)
    );
    Event::new(EventKind::ProblemEnded, None, description)
}
