//! Checks that consumers can still insert: their roles, privileges, policies and session settings.
//!
//! Only the roles in `consumer_roles` are checked. Others may have lost their access on purpose.

use std::{collections::BTreeMap, time::Duration};

use crate::service::{
    duration,
    inbox::{Identifier, MissingAccess, Parent, RoleFacts, SessionSetting, StoredPolicy},
};

/// A shorter timeout can cancel a session's first insert, which has to compile the guard trigger.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);

/// Maps each consumer role to a member that can log in, or else to the last member that could. A
/// role that never had such a member is left out, so it is not reported as a defect.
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

/// Lists the privileges and other access that the owner and the consumer roles lack for inserts.
pub(super) fn missing(table: &Parent, stored: &StoredPolicy) -> Vec<(Identifier, MissingAccess)> {
    let mut missing = Vec::new();
    let mut add = |role: &Identifier, found: Vec<MissingAccess>| {
        missing.extend(found.into_iter().map(|access| (role.clone(), access)));
    };
    add(&table.owner.name, missing_for_owner(table));
    for group in &granted_roles(table, stored) {
        let Some(facts) = find_role(table, group) else {
            add(group, vec![MissingAccess::Existence]);
            continue;
        };
        add(group, missing_for_group(table, facts));
        if let Some(login) = stored.logins.get(group) {
            add(login, missing_for_login(table, login, group));
        }
    }
    missing
}

/// The role and database settings that disable the guard trigger or make consumers' inserts fail.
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

/// The policy's consumer roles, except newly added ones that have not been granted privileges yet.
fn granted_roles(table: &Parent, stored: &StoredPolicy) -> Vec<Identifier> {
    let mut groups = table.stored_consumer_roles();
    groups.retain(|group| stored.policy.consumer_roles.contains(group));
    groups
}

/// A group role and its members, except the table's owner, who may only be its administrator.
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

fn missing_for_owner(table: &Parent) -> Vec<MissingAccess> {
    let schemas = table.schemas_closed_to_owner.iter().cloned();
    let privileges = table
        .owner_lacks_rights
        .then_some(MissingAccess::OwnersPrivileges);
    schemas
        .map(MissingAccess::Usage)
        .chain(privileges)
        .collect()
}

fn missing_for_group(table: &Parent, group: &RoleFacts) -> Vec<MissingAccess> {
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

fn missing_for_login(table: &Parent, login: &Identifier, group: &Identifier) -> Vec<MissingAccess> {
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
