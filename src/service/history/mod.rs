//! Tracks when problems and deduplication gaps begin and end, and writes each change into the
//! history.
//!
//! Health checks report problems here, and runs report gaps before they repair the cause. Both
//! are compared with the table `inboxd.problems`, so each change is recorded once, however many
//! processes see it.

mod changes;
mod events;
pub(crate) mod gaps;

pub(crate) use self::changes::{Coverage, SeenProblems, Transition};
use crate::service::inbox::QualifiedName;

/// Prefixes a summary with its inboxes: `orders: inserts fail`, or `3 inboxes: inserts fail`.
pub(crate) fn title(inboxes: &[QualifiedName], summary: &str) -> String {
    match inboxes {
        [] => summary.into(),
        [inbox] => format!("{}: {summary}", inbox.short()),
        _ => format!("{} inboxes: {summary}", inboxes.len()),
    }
}
