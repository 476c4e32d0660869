//! The events that report the beginning and the end of a problem.

use chrono::{DateTime, Utc};

use super::title;
use crate::service::{
    format,
    inbox::QualifiedName,
    postgres::{Event, EventKind, OpenProblem},
};

/// Returns the event for a new problem. `inboxes` only go into its text.
pub(super) fn began_event(problem: &OpenProblem, inboxes: &[QualifiedName]) -> Event {
    let description = title(inboxes, &problem.title);
    // The caller sets the event's inboxes, because there can be several.
    Event {
        level: problem.level,
        detail: problem.detail.clone(),
        ..Event::new(EventKind::ProblemBegan, None, description)
    }
}

/// Returns the event that reports how long a problem has lasted. `inboxes` only go into its text.
pub(super) fn ended_event(
    problem: &OpenProblem,
    inboxes: &[QualifiedName],
    at: DateTime<Utc>,
) -> Event {
    let description = format!(
        "Problem ended after {}: {}",
        format::elapsed(at - problem.since),
        title(inboxes, &problem.title)
    );
    // The caller sets the event's inboxes, because there can be several.
    Event::new(EventKind::ProblemEnded, None, description)
}
