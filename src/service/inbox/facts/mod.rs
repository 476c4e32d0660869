//! Raw facts about tables, as the queries in `sql/catalog` return them. Other modules check them.

mod parent;
mod publication;
mod relation;
mod role;
mod trigger;

pub(crate) use self::{
    parent::{Citus, Column, DAY_COLUMN, Function, OwnObjects, Owner, Parent},
    publication::Publication,
    relation::{
        Attachment, Descendant, FORMER_KEY_SUFFIX, Grant, Index, Relation, ReplicaIdentity,
        TableObject,
    },
    role::{Inheritance, LoginObstacle, RoleFacts, SessionSetting},
    trigger::Trigger,
};
