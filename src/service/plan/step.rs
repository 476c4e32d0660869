//! The steps of a plan. Logs, HTTP and the CLI show the same values.

#![deny(clippy::wildcard_enum_match_arm)]

use std::fmt;

use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};

use crate::service::{
    inbox::{
        Bound, Day, DetachedBy, Filter, OpenDays, Partition, QualifiedName, Range, Stage,
        Wraparound,
    },
    inspect::Inbox,
};

/// The planner's inputs besides the inbox: the time, the state of the clocks, and any pause.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// The current time, by the database's clock.
    pub(crate) now: DateTime<Utc>,
    pub(crate) clocks_agree: bool,
    pub(crate) is_paused: bool,
    pub(crate) wraparound: Option<Wraparound>,
}

impl Conditions {
    pub(crate) fn at(now: DateTime<Utc>) -> Self {
        Self {
            now,
            clocks_agree: true,
            is_paused: false,
            wraparound: None,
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
    Create(Target),
    Attach(Target),
    /// Let the default of `inbox_day` choose these days.
    Open(OpenDays),
    /// Close the days before `until` to inserts, and add hashes of their keys to the filter table.
    #[serde(rename = "filter")]
    Close {
        until: Day,
    },
    Detach(Target),
    /// Complete a concurrent detach that was interrupted.
    Finalize(Target),
    Drop(Target),
    /// Keep a detached partition as an ordinary table instead of dropping it.
    Keep(Target),
    /// Vacuum a day while that is cheap, so that a vacuum against wraparound has less to do.
    Freeze(Target),
    SetPrivileges,
    /// Set a table's row-level security and replica identity to what the inbox needs.
    Adjust {
        table: QualifiedName,
    },
    /// Reinstall the guard trigger. It searches all partitions until its filter is rebuilt.
    RepairGuard,
    /// Make the guard search all partitions. With `reopen`, also reopen the days from that one on.
    #[serde(rename = "reset")]
    ResetGuard {
        reopen: Option<Day>,
    },
    /// Restore the triggers that detect when a partition is truncated.
    RepairChangeTrigger,
    /// Restore the triggers that refuse an update or a delete by `ctid` alone.
    RepairCtidCheck,
    /// Rebuild a partition's unique index on the message key.
    RestoreKey(Target),
}

/// The partition that an action changes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Target {
    pub(crate) partition: QualifiedName,
    pub(crate) range: Range,
}

/// The phases of a run, the most urgent first. Each is completed for all inboxes before the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// Store the policy, and set privileges.
    Configure,
    /// Create or attach the days that inserts need.
    Provide,
    RepairGuard,
    RestoreKey,
    /// Let inserts use the new days.
    Open,
    /// Repairs that need a short lock on a table which is in use.
    Adjust,
    Remove,
    /// Close the past days, and build their filter. It comes late, because it reads whole days.
    Close,
    Freeze,
}

impl Phase {
    /// Whether the service starts these steps only at the times of its schedule.
    pub(crate) fn waits_for_schedule(self) -> bool {
        matches!(self, Self::Remove | Self::Freeze)
    }
}

impl Action {
    fn verb_and_target(&self) -> (&'static str, Option<&Target>) {
        match self {
            Self::StorePolicy => ("store the policy of", None),
            Self::Create(day) => ("create", Some(day)),
            Self::Attach(day) => ("attach", Some(day)),
            Self::Open(_) => ("open the next days of", None),
            Self::Close { .. } => ("build the filter of", None),
            Self::Detach(day) => ("detach", Some(day)),
            Self::Finalize(day) => ("finalize the detach of", Some(day)),
            Self::Drop(day) => ("drop", Some(day)),
            Self::Keep(day) => ("keep", Some(day)),
            Self::Freeze(day) => ("freeze", Some(day)),
            Self::SetPrivileges => ("set privileges for", None),
            Self::Adjust { .. } => ("adjust", None),
            Self::RepairGuard => ("repair the guard of", None),
            Self::ResetGuard { .. } => ("reset the guard of", None),
            Self::RepairChangeTrigger => ("repair the change trigger of", None),
            Self::RepairCtidCheck => ("repair the ctid check of", None),
            Self::RestoreKey(day) => ("restore the key of", Some(day)),
        }
    }

    /// Applies the action to an inbox in memory only, so that `inboxd plan` can predict later runs.
    pub(super) fn simulate(&self, inbox: &mut Inbox, now: DateTime<Utc>) {
        let mut set_stage = |target: &Target, stage| {
            let same = inbox
                .partitions
                .iter_mut()
                .filter(|day| day.name == target.partition);
            same.for_each(|day| day.stage = stage);
        };
        match self {
            Self::Create(day) => {
                inbox
                    .partitions
                    .push(Partition::new(day.partition.clone(), day.range));
                inbox.partitions.sort_by_key(|day| day.range);
            }
            Self::Attach(day) => set_stage(day, Stage::Attached),
            // `Person` is harmless here: if a run began the detach, this plan also removes the day.
            Self::Detach(day) | Self::Finalize(day) => {
                set_stage(day, Stage::Detached(DetachedBy::Person))
            }
            Self::Drop(gone) | Self::Keep(gone) => {
                inbox.partitions.retain(|day| day.name != gone.partition)
            }
            Self::Open(days) => {
                let attached = inbox.attached().flat_map(|day| day.range.days()).collect();
                if let Some(guard) = &mut inbox.guard {
                    guard.accept_days(&attached);
                    guard.open = *days;
                }
            }
            Self::Close { until } => {
                // The service closes a day just after midnight, but simulated runs are hourly. So
                // date the closing back to midnight.
                let is_on_time = now - until.start() < TimeDelta::hours(2);
                let at = if is_on_time { until.start() } else { now };
                if let Some(guard) = &mut inbox.guard {
                    let filter = Filter {
                        until: *until,
                        ..Filter::default()
                    };
                    guard.move_default_to(*until);
                    guard.refuse_past_days();
                    guard.use_filter(filter, at, Bound::Min);
                }
                inbox.apply_closings();
            }
            // After the first run, the forecast assumes that all repairs have succeeded.
            Self::StorePolicy
            | Self::Freeze(_)
            | Self::SetPrivileges
            | Self::Adjust { .. }
            | Self::RepairGuard
            | Self::ResetGuard { .. }
            | Self::RepairChangeTrigger
            | Self::RepairCtidCheck
            | Self::RestoreKey(_) => {}
        }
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

    /// The partition that the step changes. `None` if the step concerns the whole inbox.
    pub(crate) fn target(&self) -> Option<&Target> {
        self.action.verb_and_target().1
    }

    /// The table to name in logs and output: the one that the step changes, or else the inbox.
    pub(crate) fn table(&self) -> &QualifiedName {
        if let Action::Adjust { table } = &self.action {
            return table;
        }
        self.target().map_or(&self.inbox, |day| &day.partition)
    }

    /// Whether both steps are part of one change, such as the detach and the drop of a partition.
    pub(crate) fn belongs_with(&self, other: &Self) -> bool {
        (&self.inbox, self.phase, self.target()) == (&other.inbox, other.phase, other.target())
            && (!matches!(self.phase, Phase::Configure | Phase::Adjust)
                || self.action == other.action)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.action.verb_and_target().0, self.table())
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
