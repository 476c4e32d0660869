//! The events that report the beginning and the end of a problem, and the end of a gap.

use chrono::{DateTime, TimeDelta, Utc};

use super::title;
use crate::service::{
    format,
    inbox::QualifiedName,
    postgres::{Event, EventKind, OpenProblem, store::problems::UNKNOWN_TIME},
};

/// Returns the event for a new problem. `inboxes` only go into its text.
pub(super) fn problem_began(problem: &OpenProblem, inboxes: &[QualifiedName]) -> Event {
    let description = title(inboxes, &problem.title);
    // The caller sets the event's inboxes, because there can be several.
    Event {
        level: problem.level,
        detail: problem.detail.clone(),
        ..Event::new(EventKind::ProblemBegan, None, description)
    }
}

/// Returns the event that reports how long a problem has lasted. `inboxes` only go into its text.
pub(super) fn problem_ended(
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

/// Returns the event that reports the period of a gap, and its cause.
pub(super) fn gap_ended(gap: &OpenProblem, inboxes: &[QualifiedName], at: DateTime<Utc>) -> Event {
    let from = if gap.since == UNKNOWN_TIME {
        "an unknown time".to_owned()
    } else {
        format::timestamp(gap.since)
    };
    // Timestamps are printed in whole seconds, so round the end up to cover the whole period.
    let to = format::timestamp(at + TimeDelta::seconds(1));
    let summary = format!(
        "messages that were delivered again between {from} and {to} may have been processed twice"
    );

    Event {
        detail: Some(format!("Cause: {}.", gap.title)),
        // The caller sets the event's inboxes, because there can be several.
        ..Event::new(EventKind::DeduplicationGap, None, title(inboxes, &summary))
    }
}
