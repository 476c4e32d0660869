//! The steps of a plan. Logs, HTTP and the CLI show the same values.

#![deny(clippy::wildcard_enum_match_arm)]

use std::{fmt, time::Duration};

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use strum::EnumDiscriminants;
use utoipa::ToSchema;

use crate::service::inbox::{Day, Inbox, OpenDays, Partition, QualifiedName, Range, Wraparound};

/// The planner's inputs besides the inbox: the time, the state of the clocks, and any pause.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// The current time, by the database's clock.
    pub(crate) now: DateTime<Utc>,
    pub(crate) clocks_agree: bool,
    pub(crate) is_paused: bool,
    pub(crate) wraparound: Option<Wraparound>,
    /// When the last pause ended.
    pub(crate) resumed_at: Option<DateTime<Utc>>,
    /// The longest time between two scheduled runs. `None` unless this process is the service.
    pub(crate) schedule_interval: Option<Duration>,
}

impl Conditions {
    /// Returns the usual conditions: the clocks agree, there is no pause, and no partition needs a
    /// freeze.
    pub(crate) fn at(now: DateTime<Utc>) -> Self {
        Self {
            now,
            clocks_agree: true,
            is_paused: false,
            wraparound: None,
            resumed_at: None,
            schedule_interval: None,
        }
    }

    /// Whether a run records how long partitions have been expired. Time with a wrong clock or with
    /// paused maintenance must not count towards the removal delay.
    pub(crate) fn records_expiry(self) -> bool {
        self.clocks_agree && !self.is_paused
    }
}

/// One change to an inbox, with the reason why it is due.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub(crate) struct Step {
    #[schema(value_type = String)]
    pub(crate) inbox: QualifiedName,
    #[serde(flatten)]
    #[schema(value_type = ActionFields)]
    pub(crate) action: Action,
    pub(crate) phase: Phase,
    pub(crate) reason: String,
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

    /// The partition that the step changes, with its range. `None` if the step concerns the whole
    /// inbox, or only names a table: see [`Self::table`].
    pub(crate) fn target(&self) -> Option<&Target> {
        match &self.action {
            Action::Create(target)
            | Action::Attach(target)
            | Action::Detach(target)
            | Action::Finalize(target)
            | Action::Drop(target)
            | Action::Keep(target)
            | Action::Freeze(target)
            | Action::Analyze(target)
            | Action::SaveHeldRows(target)
            | Action::RestoreKey(target) => Some(target),

            Action::Upgrade
            | Action::StorePolicy
            | Action::RecordAttachments
            | Action::Open(_)
            | Action::Close { .. }
            | Action::RemoveFilter { .. }
            | Action::RemoveHoldTrigger { .. }
            | Action::SetPrivileges
            | Action::Adjust { .. }
            | Action::RepairGuard
            | Action::ResetGuard { .. }
            | Action::RepairChangeTrigger
            | Action::RepairCtidCheck
            | Action::CountDoubled => None,
        }
    }

    /// The table to name in logs and output: the one that the step changes, or else the inbox.
    pub(crate) fn table(&self) -> &QualifiedName {
        if let Action::Adjust { table }
        | Action::RemoveFilter { table }
        | Action::RemoveHoldTrigger { table } = &self.action
        {
            return table;
        }
        self.target()
            .map_or(&self.inbox, |target| &target.partition)
    }

    /// Names the step's table together with its inbox, as in `events_2027_03_01 of acme.events`.
    /// The partitions of different tenants can have the same name.
    pub(crate) fn subject(&self) -> String {
        if *self.table() == self.inbox {
            self.inbox.short()
        } else {
            format!("{} of {}", self.table().name, self.inbox.short())
        }
    }

    /// Whether both steps are part of one change, such as the detach and the drop of a partition.
    pub(crate) fn belongs_with(&self, other: &Self) -> bool {
        if self.inbox != other.inbox || self.phase != other.phase {
            return false;
        }
        // In these phases, each action is a change of its own.
        if matches!(
            self.phase,
            Phase::Configure | Phase::Adjust | Phase::RemoveFilter
        ) {
            return self.action == other.action;
        }
        self.target() == other.target()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.action.verb(), self.table())
    }
}

/// What a step does. The names appear in the API and in the history.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, EnumDiscriminants)]
#[serde(tag = "action", rename_all = "snake_case")]
#[strum_discriminants(name(ActionName), derive(Serialize, ToSchema))]
#[strum_discriminants(
    serde(rename_all = "snake_case"),
    schema(description = "What a step does.")
)]
pub(crate) enum Action {
    /// Replace the functions of an older revision. The guard keeps its state and its filter.
    Upgrade,
    StorePolicy,
    Create(Target),
    Attach(Target),
    /// Record that the attached tables have no rows that bypassed the guard.
    RecordAttachments,
    /// Let the default of `inbox_day` choose these days.
    Open(OpenDays),
    /// Close the days before `until` to inserts, and add hashes of their keys to the filter table.
    #[serde(rename = "filter")]
    #[strum_discriminants(serde(rename = "filter"))]
    Close {
        until: Day,
    },
    /// Drop a filter table that a newer one has replaced.
    RemoveFilter {
        table: QualifiedName,
    },
    Detach(Target),
    /// Complete a concurrent detach that was interrupted.
    Finalize(Target),
    Drop(Target),
    /// Keep a detached partition as an ordinary table instead of dropping it.
    Keep(Target),
    /// Vacuum a partition while that is cheap, so that a vacuum against wraparound has less to do.
    Freeze(Target),
    /// Update the planner's statistics of a partition.
    Analyze(Target),
    /// Create the table and the trigger that save the rows which leave a held partition.
    SaveHeldRows(Target),
    /// Drop the trigger of a released hold.
    #[serde(alias = "remove_saved_rows")] // in the stored runs of function revision 4
    RemoveHoldTrigger {
        table: QualifiedName,
    },
    SetPrivileges,
    /// Set a table's row-level security and replica identity to what the inbox needs.
    Adjust {
        table: QualifiedName,
    },
    /// Reinstall the guard trigger. It searches all partitions until its filter is rebuilt.
    RepairGuard,
    /// Make the guard search all partitions. With `reopen`, also reopen the days from that one on.
    #[serde(rename = "reset")]
    #[strum_discriminants(serde(rename = "reset"))]
    ResetGuard {
        reopen: Option<Day>,
    },
    /// Restore the triggers that detect when a partition is truncated.
    RepairChangeTrigger,
    /// Restore the triggers that refuse an update or a delete by `ctid` alone.
    RepairCtidCheck,
    /// Rebuild a partition's unique index on the message key.
    RestoreKey(Target),
    /// Count the keys that are stored twice.
    CountDoubled,
}

/// The schema of [`Action`], as one object with the fields of all variants. A union that is
/// flattened into another object is more than client generators can read.
#[derive(ToSchema)]
#[schema(description = "What a step does. The action determines which fields are present.")]
#[expect(dead_code, reason = "only its schema is used")]
struct ActionFields {
    action: ActionName,
    /// The partition that the step changes.
    partition: Option<String>,
    range: Option<Range>,
    /// For `adjust`, `remove_filter` and `remove_hold_trigger`, the table that the step changes.
    table: Option<String>,
    /// For `open`, the first day that accepts new rows.
    first_open: Option<String>,
    /// For `open`, the last day that accepts new rows.
    last_day: Option<String>,
    /// For `filter`, the first day that the duplicate filter does not cover.
    until: Option<String>,
    /// For `reset`, the first day that accepts new rows again.
    reopen: Option<String>,
}

impl Action {
    /// The words that precede the table's name when a step is shown.
    pub(crate) fn verb(&self) -> &'static str {
        match self {
            Self::Upgrade => "upgrade the functions of",
            Self::StorePolicy => "store the policy of",
            Self::Create(_) => "create",
            Self::Attach(_) => "attach",
            Self::RecordAttachments => "record the attached tables of",
            Self::Open(_) => "open the upcoming partitions of",
            Self::Close { .. } => "build the duplicate filter of",
            Self::RemoveFilter { .. } => "remove the old duplicate filter",
            Self::Detach(_) => "detach",
            Self::Finalize(_) => "finalize the detach of",
            Self::Drop(_) => "drop",
            Self::Keep(_) => "keep the detached table",
            Self::Freeze(_) => "freeze",
            Self::Analyze(_) => "analyze",
            Self::SaveHeldRows(_) => "save the rows that leave",
            Self::RemoveHoldTrigger { .. } => "remove the trigger of the released hold on",
            Self::SetPrivileges => "set privileges for",
            Self::Adjust { .. } => "adjust",
            Self::RepairGuard => "repair the guard trigger of",
            Self::ResetGuard { .. } => "reset the guard trigger of",
            Self::RepairChangeTrigger => "repair the inboxd_change triggers of",
            Self::RepairCtidCheck => "repair the ctid check triggers of",
            Self::RestoreKey(_) => "restore the unique index of",
            Self::CountDoubled => "count the messages that were processed twice in",
        }
    }

    /// Whether this is the last step of a partition's removal.
    pub(crate) fn ends_removal(&self) -> bool {
        matches!(self, Self::Drop(_) | Self::Keep(_))
    }
}

/// The partition that an action changes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Target {
    pub(crate) partition: QualifiedName,
    pub(crate) range: Range,
}

impl From<&Partition> for Target {
    fn from(partition: &Partition) -> Self {
        Self {
            partition: partition.name.clone(),
            range: partition.range,
        }
    }
}

/// The phases of a run, the most urgent first.
// See `run/order.rs` for the order among inboxes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// Replace the functions of an older revision, so that the other steps meet the current ones.
    Upgrade,
    /// Store the policy, set privileges, and record attachments.
    Configure,
    /// Create or attach the partitions that inserts need.
    Provide,
    RepairGuard,
    RestoreKey,
    /// Let inserts use the new partitions.
    Open,
    Analyze,
    /// Repairs that need a short lock on a table which is in use.
    Adjust,
    Remove,
    /// Close the past partitions, and build their filter. It comes late, because it reads whole
    /// partitions.
    Close,
    /// Remove what is no longer needed: an old filter, or the trigger of a released hold.
    RemoveFilter,
    /// Count the messages that a deduplication gap has doubled.
    Count,
    Freeze,
}

impl Phase {
    /// Whether the service starts these steps only at the times of its schedule.
    pub(crate) fn waits_for_schedule(self) -> bool {
        matches!(self, Self::Remove | Self::Freeze)
    }

    /// Whether the service starts a run for these steps at once. Any run upgrades functions and
    /// removes an old filter, but none is started for that.
    pub(crate) fn is_urgent(self) -> bool {
        !self.waits_for_schedule() && !matches!(self, Self::Upgrade | Self::RemoveFilter)
    }

    /// Whether these steps also lock the tables that share a foreign key with the inbox.
    pub(crate) fn locks_related_tables(self) -> bool {
        matches!(self, Self::Provide | Self::Remove)
    }

    /// Whether these steps take an exclusive lock that could cancel a dump on a standby.
    pub(crate) fn removes(self) -> bool {
        matches!(self, Self::Remove | Self::RemoveFilter)
    }
}

#[cfg(test)]
mod tests {
    use super::{Action::*, *};
    use crate::service::fixtures::*;

    fn step(phase: Phase, action: Action) -> Step {
        Step {
            inbox: name("inbox"),
            action,
            phase,
            reason: String::new(),
        }
    }

    fn target(number: u32) -> Target {
        Target {
            partition: partition_name(number),
            range: day(number).into(),
        }
    }

    #[test]
    fn steps_belong_together_if_they_are_parts_of_one_change() {
        cases! {
            given other = step(Phase::Remove, Drop(target(18)));
            check step(Phase::Remove, Detach(target(18))).belongs_with(&other);

            unchanged() => true;
            other.action = Drop(target(19)) => false;
            other.phase = Phase::Provide => false;
            other.inbox = name("another") => false;
        }
        cases! {
            given other = step(Phase::Configure, StorePolicy);
            check step(Phase::Configure, StorePolicy).belongs_with(&other);

            unchanged() => true;
            other.action = SetPrivileges => false;
        }
    }

    #[test]
    fn a_removal_waits_for_the_schedule_and_a_new_partition_does_not() {
        assert!(Phase::Remove.waits_for_schedule());
        assert!(!Phase::Provide.waits_for_schedule());
    }

    #[test]
    fn the_api_has_its_own_names_for_two_actions() {
        for (action, expected) in [
            (Close { until: day(22) }, "filter"),
            (ResetGuard { reopen: None }, "reset"),
        ] {
            assert_eq!(serde_json::json!(action)["action"], expected);
        }
    }
}
