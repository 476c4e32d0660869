//! The values that describe an inbox. Nothing here reads a clock or a database.

mod day;
mod guard_state;
pub(crate) mod marker;
mod object_names;
mod partition;
mod policy;
mod range;
mod settings;
mod stored_policy;
mod wraparound;

pub(crate) use self::{
    day::Day,
    guard_state::{BYPASSED, Filter, GuardState, OpenDays},
    marker::{MARKER, PartitionMarker},
    object_names::ObjectNames,
    partition::{DetachedBy, Expiry, Partition, PartitionRow, Stage},
    policy::{OnExpiry, PartitionBy, Policy},
    range::{Bound, Range, first_uuid},
    settings::{Scope, Settings},
    stored_policy::StoredPolicy,
    wraparound::{Advice, Wraparound},
};
pub(crate) use crate::name::{Identifier, QualifiedName};
