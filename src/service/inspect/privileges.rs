//! Checks that inboxd's objects have the inbox's read privileges, and no writer but the owner.

use std::collections::BTreeSet;

use super::{Function, Grant, Parent, Relation};
use crate::service::inbox::Identifier;

impl Parent {
    /// The roles that can read every row of the inbox. Only they may read partitions directly,
    /// because the inbox's row-level security does not apply there.
    pub(crate) fn readers(&self) -> BTreeSet<&Identifier> {
        let sees_all = |grant: &&Grant| !self.has_row_security || grant.bypasses_row_security;
        BTreeSet::from_iter(
            self.granted("SELECT")
                .filter(sees_all)
                .map(|grant| &grant.role),
        )
    }

    /// The roles that can read the inbox but not insert. They may also dump the schema `inboxd`.
    pub(crate) fn backup_roles(&self) -> BTreeSet<&Identifier> {
        &self.readers() - &self.granted("INSERT").map(|grant| &grant.role).collect()
    }

    /// The consumer roles of the policy that can insert. A role that was dropped is left out.
    pub(crate) fn granted_consumer_roles(&self) -> impl Iterator<Item = &Identifier> {
        let (named, grants) = (self.stored_consumer_roles(), self.granted("INSERT"));
        grants
            .map(|grant| &grant.role)
            .filter(move |role| named.contains(role))
    }

    fn granted(&self, privilege: &str) -> impl Iterator<Item = &Grant> {
        self.grants
            .iter()
            .filter(move |one| one.privilege == privilege)
    }

    /// inboxd's trigger functions that other roles may execute, possibly with the owner's rights.
    pub(crate) fn functions_with_wrong_privileges(&self) -> impl Iterator<Item = &Function> {
        let day = self.objects.as_ref().map(|ours| ours.names.day_function());
        self.functions().filter(move |found| {
            found.others_may_execute
                && found.owner == self.owner.name
                && Some(&found.name) != day.as_ref()
        })
    }

    /// inboxd's tables and sequence whose grants are not exactly `select` for the inbox's readers.
    pub(crate) fn relations_with_wrong_privileges(&self) -> Vec<&Relation> {
        let readers = self.readers();
        let is_wrong = |relation: &&Relation| {
            relation.grants.iter().any(|one| one.privilege != "SELECT")
                || relation.owner_lacks_rights
                || readers != relation.grants.iter().map(|grant| &grant.role).collect()
        };
        let owned = self
            .our_relations()
            .filter(|relation| relation.owner == self.owner.name);
        owned.filter(is_wrong).collect()
    }
}
