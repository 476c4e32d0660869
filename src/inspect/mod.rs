//! Turns the facts of the catalog into inboxes, each with its defects. Nothing here reads a clock
//! or a database.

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
    access::Lack,
    defects::{Defect, fit},
    discovery::{Candidates, ControlRows, Misfit, discover},
    facts::{
        Citus, Column, DAY_COLUMN, Function, Grant, Objects, OnTable, Owner, Publication, Relation,
        ReplicaIdentity, RoleFacts, SessionSetting, Table, Trigger, UniqueIndex,
    },
    guard_defects::{CHECK_CTID, Damage, KEEP_KEY, NOTE_CHANGE, body_checksum},
    inbox::Inbox,
    key::Key,
    properties::Adjustment,
};
