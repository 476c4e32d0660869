//! Finds the inboxes among the catalog's facts, and their defects. Nothing here reads a clock or a
//! database.

mod assembly;
mod census;
mod consumer_access;
mod defects;
mod discovery;
mod functions;
mod guard_defects;
mod object_privileges;
mod partitions;
mod properties;
mod remembered;
mod renamed_partitions;
mod subscribers;
mod wider_indexes;

pub(crate) use self::{
    census::{Census, Namesake, OtherTable, census},
    defects::{check_layout, has_trigger_for_new_rows, trigger_and_rule_defects},
    discovery::{Candidates, Discovered, UnusableTable, discover},
    functions::{
        FixedFunction, day_checksum, guard_checksum, has_other_day_function, has_outdated_guard,
        outdated_functions,
    },
    guard_defects::{FILTER_COLUMNS, guard_signature},
    object_privileges::{
        former_readers, functions_with_wrong_privileges, relations_with_wrong_privileges,
    },
    properties::adjustments,
    remembered::{Record, Remembered, TAKEN_DAYS},
    renamed_partitions::renamed_partitions,
    subscribers::{SubscriberRisk, publications_of, publishes_new_tables, risky_publications},
    wider_indexes::wider_indexes,
};
