//! The catalog's facts about a table, as the queries in `sql/catalog` read them. Nothing here judges.

mod parent;
mod publication;
mod relation;
mod role;
mod trigger;

pub(crate) use self::{
    parent::{Citus, Column, DAY_COLUMN, Function, OwnObjects, Owner, Parent},
    publication::Publication,
    relation::{Descendant, Grant, Index, Relation, ReplicaIdentity, TableObject},
    role::{RoleFacts, SessionSetting},
    trigger::Trigger,
};
