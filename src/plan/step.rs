//! The steps of a plan. Logs, HTTP and the CLI show the same values.

use std::fmt;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use crate::{
    inbox::{Day, OpenDays, Partition, QualifiedName, Range},
    inspect::Inbox,
};

/// What a plan depends on besides the inbox.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// The database's clock.
    pub(crate) now: DateTime<Utc>,
    pub(crate) clocks_agree: bool,
    pub(crate) is_paused: bool,
}

impl Conditions {
    pub(crate) fn at(now: DateTime<Utc>) -> Self {
        Self {
            now,
            clocks_agree: true,
            is_paused: false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Step {
    pub(crate) inbox: QualifiedName,
    #[serde(flatten)]
    pub(crate) action: Action,
    pub(crate) phase: Phase,
    pub(crate) reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub(crate) enum Action {
    StorePolicy,
    /// Install the guard again. It searches everywhere until it has a new filter.
    RepairGuard,
    /// Repair the change trigger, which records a truncated day.
    RepairChangeTrigger,
    /// Repair the triggers that refuse an update or a delete by `ctid` alone.
    RepairCtidCheck,
    /// Give a day the row-level security and the replica identity of the inbox.
    Adjust {
        table: QualifiedName,
    },
    /// Build the unique index of a day again.
    RestoreKey(Target),
    SetPrivileges,
    Create(Target),
    Attach(Target),
    /// Let the default of `inbox_day` choose these days.
    Open(OpenDays),
    /// Let the guard search everywhere, and accept rows from a day on again.
    Reset {
        reopen: Option<Day>,
    },
    Detach(Target),
    /// Complete a concurrent detach that was interrupted.
    Finalize(Target),
    Drop(Target),
    /// Leave the detached table to its owner.
    Keep(Target),
    /// Refuse rows of past days, and add those days to the filter.
    Filter {
        until: Day,
    },
}

/// The partition that an action changes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Target {
    pub(crate) partition: QualifiedName,
    pub(crate) range: Range,
}

/// The purpose of a step. A run completes each phase for all inboxes, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    Configure,
    Provide,
    RepairGuard,
    RestoreKey,
    Open,
    Adjust,
    Remove,
    Close,
}

impl Action {
    /// Whether it attaches a day that the filter would hide, so that a reset must come first.
    pub(crate) fn needs_reset(&self, inbox: &Inbox) -> bool {
        let filter = inbox.guard.as_ref().and_then(|guard| guard.filter.as_ref());
        matches!(self, Self::Create(day) | Self::Attach(day)
            if filter.is_some_and(|filter| filter.covers(day.range)))
    }
}

impl Step {
    pub(crate) fn new(
        inbox: &Inbox,
        phase: Phase,
        action: Action,
        reason: impl Into<String>,
    ) -> Self {
        Self {
            inbox: inbox.name().clone(),
            action,
            phase,
            reason: reason.into(),
        }
    }

    /// `None` if the step is about the whole inbox.
    pub(crate) fn target(&self) -> Option<&Target> {
        match &self.action {
            Action::Create(target)
            | Action::Attach(target)
            | Action::Detach(target)
            | Action::Finalize(target)
            | Action::Drop(target)
            | Action::RestoreKey(target)
            | Action::Keep(target) => Some(target),
            _ => None,
        }
    }

    /// Whether both steps are part of one change, such as the detach and the drop of a partition.
    pub(crate) fn belongs_with(&self, other: &Self) -> bool {
        (&self.inbox, self.phase, self.target()) == (&other.inbox, other.phase, other.target())
            && (!matches!(self.phase, Phase::Configure | Phase::Adjust)
                || self.action == other.action)
    }
}

/// `drop public.inbox_2026_12_21`
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.action {
            Action::StorePolicy => "store the policy of",
            Action::RepairGuard => "repair the guard of",
            Action::RepairChangeTrigger => "repair the change trigger of",
            Action::RepairCtidCheck => "repair the ctid check of",
            Action::Adjust { ref table } => return write!(f, "adjust {table}"),
            Action::RestoreKey(_) => "restore the key of",
            Action::SetPrivileges => "set privileges for",
            Action::Create(_) => "create",
            Action::Attach(_) => "attach",
            Action::Open(_) => "open the next days of",
            Action::Reset { .. } => "reset the guard of",
            Action::Detach(_) => "detach",
            Action::Finalize(_) => "finalize the detach of",
            Action::Drop(_) => "drop",
            Action::Keep(_) => "keep",
            Action::Filter { .. } => "build the filter of",
        };
        let table = self.target().map_or(&self.inbox, |day| &day.partition);
        write!(f, "{verb} {table}")
    }
}

impl From<&Partition> for Target {
    fn from(partition: &Partition) -> Self {
        Self {
            partition: partition.name.clone(),
            range: partition.range,
        }
    }
}
