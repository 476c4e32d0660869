//! What an inbox is: its catalog facts, key, policy, partitions, guard and defects. Nothing here
//! reads a clock or a database.

mod attachments;
mod day;
mod defect;
mod doubled;
mod facts;
mod filter;
mod filter_planner;
mod filter_size;
mod guard_state;
#[expect(clippy::module_inception, reason = "a type is in the file of its name")]
mod inbox;
mod key;
mod losses;
pub(crate) mod marker;
mod object_names;
mod partition;
mod policy;
mod policy_change;
mod range;
mod removal_progress;
mod removal_rules;
mod runway;
mod safeguards;
mod saved_rows;
mod scope;
mod settings;
mod stored_policy;
mod wraparound;

pub(crate) use self::{
    attachments::NewAttachments,
    day::Day,
    defect::{Defect, GuardDefect, LaggingSequence, Likeness, LostAccess, MissingAccess},
    doubled::Doubled,
    facts::{
        Attachment, Citus, Column, DAY_COLUMN, Descendant, FORMER_KEY_SUFFIX, Function, Index,
        Inheritance, LoginObstacle, OwnObjects, Owner, Parent, Publication, Relation,
        ReplicaIdentity, RoleFacts, SessionSetting, TableObject, Trigger,
    },
    filter::{Filter, FilterProgress, Segment},
    filter_planner::{FilterPlanner, NextFilter, PendingSegment},
    guard_state::{BYPASSED, GuardState, OpenDays},
    inbox::Inbox,
    key::Key,
    marker::{FunctionMarker, MARKER, PartitionMarker},
    object_names::ObjectNames,
    partition::{DetachedBy, HoldTrigger, Partition, PartitionRow, Stage},
    policy::{InvalidSetting, OnExpiry, PartitionBy, Policy},
    range::{Bound, Range, first_uuid, time_of_uuid},
    removal_progress::{Expiry, GracePeriod, Stuck},
    removal_rules::RemovalRules,
    safeguards::Safeguards,
    saved_rows::{SavedRows, SavedRowsState},
    scope::Scope,
    settings::Settings,
    stored_policy::{Loosening, StoredPolicy},
    wraparound::{Advice, DAYS_FROZEN_EARLY, Wraparound},
};
pub(crate) use crate::name::{Identifier, QualifiedName};

#[cfg(test)]
pub(crate) use self::facts::Grant;
