//! Whether consumers can still insert: their roles, privileges, policies and session settings.
//!
//! Only `consumer_roles` must be able to. Any other role may have lost its access on purpose.

use std::{collections::BTreeMap, time::Duration};

use super::{Parent, RoleFacts, SessionSetting};
use crate::{
    duration,
    inbox::{Identifier, QualifiedName, StoredPolicy},
};

/// The first insert of a session compiles the guard, which takes some milliseconds.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);

/// A requirement for inserts that a role does not meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MissingAccess {
    Existence,
    Login,
    Membership(Identifier),
    Connect(Identifier),
    Usage(Identifier),
    InsertAndSelect,
    Sequence(QualifiedName),
    OwnersPrivileges,
    InsertPolicy,
    /// A restrictive policy refuses every row.
    ExemptionFrom(Identifier),
}

/// For each consumer role, a role that logs in with its privileges, or the last one that did.
/// A group that never had a member is no defect.
pub(super) fn logins(table: &Parent, stored: &StoredPolicy) -> BTreeMap<Identifier, Identifier> {
    let login_of = |group: &Identifier| {
        let last = stored.logins.get(group);
        let mut working = members(table, group)
            .filter(|role| role.can_log_in && role.may_connect)
            .map(|role| &role.name);
        let same = working.clone().find(|name| Some(*name) == last);
        Some((group.clone(), same.or(working.next()).or(last)?.clone()))
    };
    BTreeMap::from_iter(stored.policy.consumer_roles.iter().filter_map(login_of))
}

/// What the owner and the consumer roles lack for inserts.
pub(super) fn missing(table: &Parent, stored: &StoredPolicy) -> Vec<(Identifier, MissingAccess)> {
    let mut missing = Vec::new();
    let mut add = |role: &Identifier, found: Vec<MissingAccess>| {
        missing.extend(found.into_iter().map(|access| (role.clone(), access)));
    };
    add(&table.owner.name, lacks_of_owner(table));
    for group in &granted_roles(table, stored) {
        let Some(facts) = find_role(table, group) else {
            add(group, vec![MissingAccess::Existence]);
            continue;
        };
        add(group, lacks_of_group(table, facts));
        if let Some(login) = stored.logins.get(group) {
            add(login, lacks_of_login(table, login, group));
        }
    }
    missing
}

/// The settings of roles that switch the guard off, or that make the inserts of consumers fail.
pub(super) fn harmful_settings<'a>(
    table: &'a Parent,
    stored: &StoredPolicy,
) -> Vec<&'a SessionSetting> {
    let (groups, mut harmful) = (granted_roles(table, stored), Vec::new());
    for role in table
        .roles
        .iter()
        .filter(|role| role.can_log_in && role.may_insert)
    {
        // The owner is left out, because inboxd overrides the settings of its own sessions.
        let is_consumer = groups.is_empty() && role.name != table.owner.name
            || groups.iter().any(|group| role.is_in(group));
        harmful.extend(role.settings.iter().filter(|setting| {
            setting.disables_triggers() && table.is_guarded()
                || is_consumer && setting.fails_inserts(role, table)
        }));
    }
    harmful
}

/// The consumer roles of the policy, without new ones that have not got their privileges yet.
fn granted_roles(table: &Parent, stored: &StoredPolicy) -> Vec<Identifier> {
    let mut groups = table.stored_consumer_roles();
    groups.retain(|group| stored.policy.consumer_roles.contains(group));
    groups
}

/// The group and its members, without the owner, who may be a member only to administer it.
fn members<'a>(
    table: &'a Parent,
    group: &Identifier,
) -> impl Iterator<Item = &'a RoleFacts> + Clone {
    table.roles.iter().filter(move |role| {
        role.name == *group || role.is_in(group) && role.name != table.owner.name
    })
}

fn find_role<'a>(table: &'a Parent, name: &Identifier) -> Option<&'a RoleFacts> {
    table.roles.iter().find(|role| role.name == *name)
}

fn lacks_of_owner(table: &Parent) -> Vec<MissingAccess> {
    let schemas = table.schemas_closed_to_owner.iter().cloned();
    let privileges = table
        .owner_lacks_rights
        .then_some(MissingAccess::OwnersPrivileges);
    schemas
        .map(MissingAccess::Usage)
        .chain(privileges)
        .collect()
}

fn lacks_of_group(table: &Parent, group: &RoleFacts) -> Vec<MissingAccess> {
    let mut lacks = Vec::new();
    if !group.may_use_schema {
        lacks.push(MissingAccess::Usage(Identifier(table.name.schema.clone())));
    }
    if !(group.may_insert && group.may_select) {
        lacks.push(MissingAccess::InsertAndSelect);
    }
    if !members(table, &group.name).any(RoleFacts::may_pass_row_security) {
        lacks.push(MissingAccess::InsertPolicy);
    }
    for policy in &group.insert_policies {
        if group.is_under_row_security && !policy.is_permissive && !policy.may_pass {
            lacks.push(MissingAccess::ExemptionFrom(policy.name.clone()));
        }
    }
    for sequence in &group.closed_sequences {
        if members(table, &group.name).all(|role| role.closed_sequences.contains(sequence)) {
            lacks.push(MissingAccess::Sequence(sequence.clone()));
        }
    }
    lacks
}

fn lacks_of_login(table: &Parent, login: &Identifier, group: &Identifier) -> Vec<MissingAccess> {
    let Some(role) = find_role(table, login) else {
        return vec![MissingAccess::Existence];
    };
    let lacks = [
        (!role.can_log_in).then_some(MissingAccess::Login),
        (!role.may_connect).then(|| MissingAccess::Connect(table.database.clone())),
        (!role.is_in(group)).then(|| MissingAccess::Membership(group.clone())),
    ];
    lacks.into_iter().flatten().collect()
}

impl RoleFacts {
    fn may_pass_row_security(&self) -> bool {
        let mut policies = self.insert_policies.iter();
        !self.is_under_row_security || policies.any(|one| one.is_permissive && one.may_pass)
    }

    fn is_in(&self, group: &Identifier) -> bool {
        self.name == *group || self.groups.contains(group)
    }
}

impl SessionSetting {
    pub(super) fn disables_triggers(&self) -> bool {
        self.name.0 == "session_replication_role" && self.value.eq_ignore_ascii_case("replica")
    }

    fn fails_inserts(&self, role: &RoleFacts, table: &Parent) -> bool {
        let value = self.value.to_lowercase();
        let is_on = value == "on" || value.starts_with(['t', 'y', '1']);
        let may_insert = |other: &RoleFacts| other.name.0 == self.value && other.may_insert;
        match &*self.name.0 {
            "default_transaction_read_only" => is_on,
            "row_security" => role.is_under_row_security && !is_on,
            "role" => value != "none" && !table.roles.iter().any(may_insert),
            "statement_timeout" | "transaction_timeout" | "idle_in_transaction_session_timeout" => {
                let timeout = duration::parse(&value).or(duration::parse(&(value + "ms")));
                timeout.is_ok_and(|timeout| !timeout.is_zero() && timeout < MIN_TIMEOUT)
            }
            _ => false,
        }
    }
}
