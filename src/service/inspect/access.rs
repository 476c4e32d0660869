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
    let mut logins = BTreeMap::new();
    for group in &stored.policy.consumer_roles {
        let working: Vec<_> = members(table, group)
            .filter(|role| role.can_log_in && role.may_connect)
            .map(|role| &role.name)
            .collect();

        // Keep the same member for as long as it works, so that the stored policy does not change.
        let login = match stored.logins.get(group) {
            Some(last) if working.is_empty() || working.contains(&last) => Some(last),
            _ => working.first().copied(),
        };
        if let Some(login) = login {
            logins.insert(group.clone(), login.clone());
        }
    }
    logins
}

/// Lists the privileges and other access that the owner and the consumer roles lack for inserts.
pub(super) fn missing(table: &Parent, stored: &StoredPolicy) -> Vec<(Identifier, MissingAccess)> {
    let mut missing = Vec::new();
    for access in missing_for_owner(table) {
        missing.push((table.owner.name.clone(), access));
    }

    for group in &granted_roles(table, stored) {
        let Some(facts) = find_role(table, group) else {
            missing.push((group.clone(), MissingAccess::Existence));
            continue;
        };
        for access in missing_for_group(table, facts) {
            missing.push((group.clone(), access));
        }

        if let Some(login) = stored.logins.get(group) {
            for access in missing_for_login(table, login, group) {
                missing.push((login.clone(), access));
            }
        }
    }
    missing
}

fn missing_for_owner(table: &Parent) -> Vec<MissingAccess> {
    let mut missing = Vec::new();
    for schema in &table.schemas_closed_to_owner {
        missing.push(MissingAccess::Usage(schema.clone()));
    }
    if table.owner_lacks_rights {
        missing.push(MissingAccess::OwnersPrivileges);
    }
    missing
}

fn missing_for_group(table: &Parent, group: &RoleFacts) -> Vec<MissingAccess> {
    let mut missing = Vec::new();
    if !group.may_use_schema {
        missing.push(MissingAccess::Usage(Identifier(table.name.schema.clone())));
    }
    if !group.may_insert || !group.may_select {
        missing.push(MissingAccess::InsertAndSelect);
    }

    if !members(table, &group.name).any(RoleFacts::may_pass_row_security) {
        missing.push(MissingAccess::InsertPolicy);
    }
    for policy in &group.insert_policies {
        if group.is_under_row_security && !policy.is_permissive && !policy.may_pass {
            missing.push(MissingAccess::ExemptionFrom(policy.name.clone()));
        }
    }

    for sequence in &group.closed_sequences {
        if members(table, &group.name).all(|role| role.closed_sequences.contains(sequence)) {
            missing.push(MissingAccess::Sequence(sequence.clone()));
        }
    }
    missing
}

fn missing_for_login(table: &Parent, login: &Identifier, group: &Identifier) -> Vec<MissingAccess> {
    let Some(role) = find_role(table, login) else {
        return vec![MissingAccess::Existence];
    };

    let mut missing = Vec::new();
    if !role.can_log_in {
        missing.push(MissingAccess::Login);
    }
    if !role.may_connect {
        missing.push(MissingAccess::Connect(table.database.clone()));
    }
    if !role.is_in(group) {
        missing.push(MissingAccess::Membership(group.clone()));
    }
    missing
}

/// The role and database settings that disable the guard trigger or make consumers' inserts fail.
pub(super) fn harmful_settings<'a>(
    table: &'a Parent,
    stored: &StoredPolicy,
) -> Vec<&'a SessionSetting> {
    let groups = granted_roles(table, stored);

    let mut harmful = Vec::new();
    for role in &table.roles {
        if !role.can_log_in || !role.may_insert {
            continue;
        }
        let is_consumer = if groups.is_empty() {
            // The owner is left out, because inboxd overrides the settings of its own sessions.
            role.name != table.owner.name
        } else {
            groups.iter().any(|group| role.is_in(group))
        };

        for setting in &role.settings {
            let disables_guard = table.is_guarded() && setting.disables_triggers();
            if disables_guard || (is_consumer && fails_inserts(setting, role, table)) {
                harmful.push(setting);
            }
        }
    }
    harmful
}

fn fails_inserts(setting: &SessionSetting, role: &RoleFacts, table: &Parent) -> bool {
    let value = setting.value.to_lowercase();
    match setting.name.0.as_str() {
        "default_transaction_read_only" => is_on(&value),
        "row_security" => role.is_under_row_security && !is_on(&value),
        "role" => {
            let assumed = find_role(table, &Identifier(setting.value.clone()));
            value != "none" && assumed.is_none_or(|assumed| !assumed.may_insert)
        }
        "statement_timeout" | "transaction_timeout" | "idle_in_transaction_session_timeout" => {
            is_too_short(&value)
        }
        _ => false,
    }
}

/// PostgreSQL accepts `on`, `1`, and any prefix of `true` and `yes`.
fn is_on(value: &str) -> bool {
    value == "on" || value.starts_with(['t', 'y', '1'])
}

/// A timeout without a unit is in milliseconds, and zero turns it off.
fn is_too_short(timeout: &str) -> bool {
    duration::parse(timeout)
        .or_else(|_| duration::parse(&format!("{timeout}ms")))
        .is_ok_and(|timeout| !timeout.is_zero() && timeout < MIN_TIMEOUT)
}

/// The policy's consumer roles, except newly added ones that have not been granted privileges yet.
fn granted_roles(table: &Parent, stored: &StoredPolicy) -> Vec<Identifier> {
    let mut groups = table.stored_consumer_roles();
    groups.retain(|group| stored.policy.consumer_roles.contains(group));
    groups
}

/// A group role and its members, except the table's owner, who may only be its administrator.
fn members<'a>(table: &'a Parent, group: &Identifier) -> impl Iterator<Item = &'a RoleFacts> {
    table.roles.iter().filter(move |role| {
        role.name == *group || (role.is_in(group) && role.name != table.owner.name)
    })
}

fn find_role<'a>(table: &'a Parent, name: &Identifier) -> Option<&'a RoleFacts> {
    table.roles.iter().find(|role| role.name == *name)
}
