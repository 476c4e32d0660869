//! Builds each inbox, with its defects, from catalog facts. Nothing here reads a clock or database.

mod access;
mod defects;
mod discovery;
mod facts;
mod guard_defects;
mod inbox;
mod key;
mod partitions;
mod privileges;
mod properties;
mod subscribers;

pub(crate) use self::{
    access::MissingAccess,
    defects::{Defect, fit},
    discovery::{Candidates, Remembered, UnusableTable, discover},
    facts::{
        Citus, Column, DAY_COLUMN, Function, Grant, Index, OwnObjects, Owner, Parent, Publication,
        Relation, ReplicaIdentity, RoleFacts, SessionSetting, TableObject, Trigger,
    },
    guard_defects::{
        CHECK_CTID, FILTER_COLUMNS, GuardDefect, KEEP_KEY, NOTE_CHANGE, body_checksum,
    },
    inbox::Inbox,
    key::Key,
    properties::Adjustment,
    subscribers::SubscriberRisk,
};
