//! Decides when a deduplication gap begins and ends: a period in which an inbox could accept a
//! duplicate.
//!
//! A gap begins at the last time that its inbox was seen to refuse all duplicates. It ends
//! with the first run that finds no cause any more. Only its end is an event in the history.
//! Two kinds are not found here: `run/failed_tests.rs` begins and ends the gap of a failed test
//! insert, and an adoption begins that of a dropped inbox.

use std::collections::HashMap;

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{Coverage, SeenProblems, Transition, changes::Change};
use crate::service::{
    inbox::Inbox,
    postgres::{
        OpenProblem, Sql,
        store::problems::{UNKNOWN_TIME, gap_key},
    },
};

/// Finds the inboxes that could accept a duplicate now. `unique_at` has the last time that each
/// inbox was seen to refuse all duplicates.
pub(crate) fn find(
    inboxes: &[Inbox],
    unique_at: &HashMap<Uuid, DateTime<Utc>>,
    now: DateTime<Utc>,
) -> SeenProblems {
    let mut gaps = Vec::new();
    for inbox in inboxes {
        if let Some(cause) = inbox.gap(now) {
            let since = unique_at.get(&inbox.stored.id).unwrap_or(&UNKNOWN_TIME);
            gaps.push(OpenProblem::gap(inbox, cause, *since));
        }
    }

    SeenProblems {
        at: now,
        problems: gaps,
        coverage: Coverage::Gaps {
            keys: inboxes.iter().map(gap_key).collect(),
        },
    }
}

/// Ends a gap that [`find`] cannot see, and reports it.
pub(crate) fn end_sql(gap: OpenProblem, now: DateTime<Utc>) -> Sql {
    Change::new(Transition::Ended, &[gap], now).record_sql()
}
