//! Finds the inboxes among the catalog's facts, and their defects. Nothing here reads a clock or a
//! database.

mod consumer_access;
mod defects;
mod discovery;
mod guard_defects;
mod object_privileges;
mod partitions;
mod properties;
mod subscribers;

pub(crate) use self::{
    defects::{check_layout, trigger_and_rule_defects},
    discovery::{Candidates, Discovered, Remembered, UnusableTable, discover},
    guard_defects::{
        CHECK_CTID, FILTER_COLUMNS, KEEP_KEY, NOTE_CHANGE, body_checksum, guard_signature,
        has_other_day_function,
    },
    object_privileges::{functions_with_wrong_privileges, relations_with_wrong_privileges},
    properties::adjustments,
    subscribers::{SubscriberRisk, publications_of, risky_publications},
};
