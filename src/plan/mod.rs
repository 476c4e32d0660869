//! The plan of a run: a pure function of what was observed. The rules are on [`plan`].

mod close;
mod create;
mod expire;
#[cfg(test)]
mod tests;

use std::fmt;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use crate::inbox::{InboxState, Partition, Place, Policy, Range, TableName};

pub(crate) use expire::{expiry, is_retained, removal_at};

/// One thing that a run does.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Step {
    /// The inbox.
    pub(crate) inbox: TableName,
    /// What is done.
    pub(crate) action: Action,
    /// The partition's table, ready for SQL text. For [`Action::Reopen`] and [`Action::Filter`] it is the inbox.
    pub(crate) partition: String,
    /// The time that it holds.
    pub(crate) range: Range,
    /// Why, as a person reads it.
    pub(crate) reason: String,
}

/// What a step does with a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    /// Search past days and accept their rows again: the clock stepped back, or the filter does not know an attached partition.
    Reopen,
    /// End a detach that was interrupted.
    Finalize,
    /// Attach a table that was detached although it is still needed.
    Attach,
    /// Create it.
    Create,
    /// Detach it; what follows is [`Action::Drop`] or [`Action::Release`].
    Detach,
    /// Drop the detached table.
    Drop,
    /// Leave the detached table to its owner.
    Release,
    /// Refuse rows of past days from now on, and summarise them in a new filter.
    Filter,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reopen => "reopen",
            Self::Finalize => "finalize detach",
            Self::Attach => "attach",
            Self::Create => "create",
            Self::Detach => "detach",
            Self::Drop => "drop",
            Self::Release => "release",
            Self::Filter => "close and filter",
        })
    }
}

impl Step {
    fn new(
        state: &InboxState,
        action: Action,
        partition: &str,
        range: Range,
        reason: impl Into<String>,
    ) -> Self {
        Self {
            inbox: state.table.clone(),
            action,
            partition: partition.to_owned(),
            range,
            reason: reason.into(),
        }
    }
}

/// Decides what a run does with one inbox, by these rules.
///
/// 1. Past days are opened again if the clock stepped back into them, or if somebody attached a partition that is not in the
///    filter.
/// 2. A detach that was interrupted is finalized, since PostgreSQL allows one at a time.
/// 3. The time from today to `ahead` days after it has partitions without a gap. With `partition_by = "message_id"` it begins
///    `retention` days ago. A gap that does not begin or end at midnight is bridged up to the next midnight. A partition that
///    somebody detached is attached again while it is retained.
/// 4. A partition is removed if inboxd created or adopted it, every run for `removal_delay` found its whole range expired, and nobody
///    holds it. Nothing else is ever removed, and nothing at all while `clocks_agree` is false.
/// 5. An hour after midnight the past days are closed and summarised in the filter.
pub(crate) fn plan(
    state: &InboxState,
    policy: &Policy,
    now: DateTime<Utc>,
    clocks_agree: bool,
) -> Vec<Step> {
    let mut steps = Vec::new();
    steps.extend(close::reopen(state, now));
    steps.extend(interrupted(state, policy, now));
    steps.extend(create::create(state, policy, now));
    if clocks_agree {
        steps.extend(expire::remove(state, policy, now));
    }
    steps.extend(close::filter(state, policy, now));
    steps
}

/// What was detached halfway, or although it is still needed.
fn interrupted(
    state: &InboxState,
    policy: &Policy,
    now: DateTime<Utc>,
) -> impl Iterator<Item = Step> {
    with_range(state).filter_map(move |(partition, range)| {
        let (action, reason) = match partition.place {
            Place::Pending => (Action::Finalize, "its detach was interrupted"),
            Place::Detached if partition.managed && is_retained(range, policy, now) => {
                (Action::Attach, "it was detached but is still needed")
            }
            _ => return None,
        };
        Some(Step::new(state, action, &partition.table, range, reason))
    })
}

fn with_range(state: &InboxState) -> impl Iterator<Item = (&Partition, Range)> {
    state
        .partitions
        .iter()
        .filter_map(|partition| Some((partition, partition.range?)))
}
