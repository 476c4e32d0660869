//! Checks that consumers can still insert: their roles, privileges, policies and session settings.
//!
//! Only the roles in `consumer_roles` and the owner are checked for missing access. Others may have
//! lost their access on purpose.

use std::{collections::BTreeMap, time::Duration};

use crate::service::{
    duration,
    inbox::{Identifier, MissingAccess, Parent, RoleFacts, SessionSetting, StoredPolicy},
};

/// A shorter timeout can cancel a session's first insert, which has to compile the guard trigger.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);

/// Maps each consumer role to a member that can log in, or else to the last member that could. A
/// role that never had such a member is left out, so it is not reported as a defect.
pub(super) fn choose_logins(
    table: &Parent,
    stored: &StoredPolicy,
) -> BTreeMap<Identifier, Identifier> {
    let mut logins = BTreeMap::new();
    for group in &stored.policy.consumer_roles {
        let working: Vec<_> = members(table, group)
            .filter(|role| role.can_log_in() && role.may_connect)
            .map(|role| &role.name)
            .collect();

        // Keep the same member for as long as it works, so that the stored policy does not change.
        let login = match stored.logins.get(group) {
            Some(last) if working.is_empty() || working.contains(&last) => Some(last),
            Some(_) | None => working.first().copied(),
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

/// Lists the access that a consumer role lacks.
///
/// The role may be a group, whose members are the roles that log in. An insert policy or the use of
/// a sequence can be granted to such a member directly, so it is missing only if no member has it.
fn missing_for_group(table: &Parent, group: &RoleFacts) -> Vec<MissingAccess> {
    let mut missing = Vec::new();
    if !group.may_use_schema {
        missing.push(MissingAccess::Usage(Identifier(table.name.schema.clone())));
    }
    if !group.may_insert {
        missing.push(MissingAccess::Insert);
    }
    if !group.may_select {
        missing.push(MissingAccess::Select);
    }

    if !members(table, &group.name).any(RoleFacts::may_pass_row_security) {
        missing.push(MissingAccess::InsertPolicy);
    }
    for policy in &group.insert_policies {
        // One restrictive policy that no row passes overrules all permissive ones.
        let rejects_every_row = !policy.is_permissive && !policy.may_pass;
        if group.is_under_row_security && rejects_every_row {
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

/// Lists what keeps the recorded member `login` from connecting and acting as `group`.
fn missing_for_login(table: &Parent, login: &Identifier, group: &Identifier) -> Vec<MissingAccess> {
    let Some(role) = find_role(table, login) else {
        return vec![MissingAccess::Existence];
    };

    let mut missing = Vec::new();
    for obstacle in &role.login_obstacles {
        missing.push(MissingAccess::Login(*obstacle));
    }
    if !role.may_connect {
        missing.push(MissingAccess::Connect(table.database.clone()));
    }
    if !role.is_in(group) {
        missing.push(MissingAccess::Membership(group.clone(), role.inheritance));
    }
    missing
}

/// The role and database settings that make consumers' inserts fail.
pub(super) fn harmful_settings<'a>(
    table: &'a Parent,
    stored: &StoredPolicy,
) -> Vec<&'a SessionSetting> {
    let groups = granted_roles(table, stored);

    let mut harmful = Vec::new();
    for role in &table.roles {
        if !is_consumer_login(role, &groups, table) {
            continue;
        }
        for setting in &role.settings {
            if fails_inserts(setting, role, table) {
                harmful.push(setting);
            }
        }
    }
    harmful
}

/// Whether consumers can log in as this role and insert. `groups` has the consumer roles. Without
/// any, every role that may insert counts as a consumer.
fn is_consumer_login(role: &RoleFacts, groups: &[Identifier], table: &Parent) -> bool {
    if !role.can_log_in() || !role.may_insert {
        return false;
    }
    if groups.is_empty() {
        // The owner is left out, because inboxd overrides the settings of its own sessions.
        role.name != table.owner.name
    } else {
        groups.iter().any(|group| role.is_in(group))
    }
}

/// Whether this setting makes the role's inserts fail.
fn fails_inserts(setting: &SessionSetting, role: &RoleFacts, table: &Parent) -> bool {
    let value = setting.value.to_lowercase();
    match setting.name.0.as_str() {
        "default_transaction_read_only" => is_on(&value),
        // With `row_security = off`, a statement that a policy applies to raises an error.
        "row_security" => role.is_under_row_security && !is_on(&value),
        // The session starts as that other role, so its privileges count. `none` means no switch.
        "role" => {
            let assumed = find_role(table, &Identifier(setting.value.clone()));
            value != "none" && assumed.is_none_or(|assumed| !assumed.may_insert)
        }
        "statement_timeout" | "transaction_timeout" | "idle_in_transaction_session_timeout" => {
            is_too_short(&value)
        }
        // No other setting is known to make an insert fail.
        _ => false,
    }
}

/// Whether the lowercase value of a boolean setting is on. PostgreSQL accepts `on`, `1`, and any
/// prefix of `true` and `yes`.
fn is_on(value: &str) -> bool {
    value == "on" || value.starts_with(['t', 'y', '1'])
}

/// Whether a timeout is below [`MIN_TIMEOUT`]. Its default unit is milliseconds, and zero turns it
/// off.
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

/// Returns a group role and its members. The table's owner is left out, because it may be a member
/// only to administer the group.
fn members<'a>(table: &'a Parent, group: &Identifier) -> impl Iterator<Item = &'a RoleFacts> {
    table.roles.iter().filter(move |role| {
        role.name == *group || (role.is_in(group) && role.name != table.owner.name)
    })
}

fn find_role<'a>(table: &'a Parent, name: &Identifier) -> Option<&'a RoleFacts> {
    table.roles.iter().find(|role| role.name == *name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{MissingAccess::*, *};
    use crate::service::{
        fixtures::*,
        inbox::{Inheritance, LoginObstacle},
    };

    fn missing_access(facts: &Facts) -> Vec<(Identifier, MissingAccess)> {
        missing(&facts.table, &facts.inbox().stored)
    }

    /// Adds the insert policy `tenants`, as with `create policy … as {kind} with check ({check})`.
    fn add_policy(role: &mut RoleFacts, kind: &str, check: &str) {
        let policy = json!({
            "name": "tenants",
            "is_permissive": kind == "permissive",
            "may_pass": check != "false",
        });
        let policy = serde_json::from_value(policy).unwrap();
        role.insert_policies.push(policy);
    }

    /// Adds a role like `billing` that is listed before it.
    fn add_member(facts: &mut Facts, name: &str) {
        let member = RoleFacts {
            name: id(name),
            ..facts.role("billing").clone()
        };
        facts.table.roles.insert(0, member);
    }

    fn forbid_login(facts: &mut Facts) {
        facts.role("billing").login_obstacles = vec![LoginObstacle::NoLogin];
    }

    fn add_setting(facts: &mut Facts, role: &str, name: &str, value: &str) {
        facts.role(role).settings.push(SessionSetting {
            name: id(name),
            value: value.into(),
            role: Some(id(role)),
            database: None,
        });
    }

    fn has_harmful_setting(facts: &Facts) -> bool {
        !harmful_settings(&facts.table, &facts.inbox().stored).is_empty()
    }

    #[test]
    fn each_missing_privilege_is_reported_for_the_role_that_needs_it() {
        cases! {
            given facts = Facts::guarded();
            check missing_access(&facts);

            facts.table.owner_lacks_rights = true => [(id("owner"), OwnersPrivileges)];
            facts.table.schemas_closed_to_owner.push(id("days"))
                => [(id("owner"), Usage(id("days")))];

            facts.role("consumers").name = id("renamed") => [(id("consumers"), Existence)];
            facts.role("consumers").may_use_schema = false
                => [(id("consumers"), Usage(id("public")))];
            facts.role("consumers").may_insert = false => [(id("consumers"), Insert)];
            facts.role("consumers").may_select = false => [(id("consumers"), Select)];
            facts.role("consumers").closed_sequences.push(name("ids")) => [];
            {
                facts.role("consumers").closed_sequences.push(name("ids"));
                facts.role("billing").closed_sequences.push(name("ids"));
            } => [(id("consumers"), Sequence(name("ids")))];

            facts.table.roles.retain(|role| role.name != id("billing"))
                => [(id("billing"), Existence)];
            forbid_login(&mut facts) => [(id("billing"), Login(LoginObstacle::NoLogin))];
            facts.role("billing").may_connect = false => [(id("billing"), Connect(id("shop")))];
            facts.role("billing").groups.clear()
                => [(id("billing"), Membership(id("consumers"), Inheritance::On))];
        }
    }

    #[test]
    fn row_security_must_let_some_member_insert() {
        let under_row_security = Facts::guarded().with(|facts| {
            facts.role("consumers").is_under_row_security = true;
            facts.role("billing").is_under_row_security = true;
        });
        cases! {
            given facts = under_row_security.clone();
            check missing_access(&facts);

            unchanged() => [(id("consumers"), InsertPolicy)];
            facts.role("billing").is_under_row_security = false => [];
            facts.role("owner").groups.push(id("consumers")) => [(id("consumers"), InsertPolicy)];
            add_policy(facts.role("consumers"), "permissive", "true") => [];
            add_policy(facts.role("consumers"), "permissive", "false")
                => [(id("consumers"), InsertPolicy)];
            add_policy(facts.role("consumers"), "restrictive", "true")
                => [(id("consumers"), InsertPolicy)];
            {
                add_policy(facts.role("consumers"), "permissive", "true");
                add_policy(facts.role("consumers"), "restrictive", "false");
            } => [(id("consumers"), ExemptionFrom(id("tenants")))];
            {
                facts.role("consumers").is_under_row_security = false;
                add_policy(facts.role("consumers"), "restrictive", "false");
            } => [];
        }
    }

    #[test]
    fn a_group_keeps_its_login_until_another_member_takes_over() {
        cases! {
            given facts = Facts::guarded();
            check brief(facts.inbox().stored.logins.values());

            add_member(&mut facts, "mail") => "billing";
            forbid_login(&mut facts) => "billing";
            { add_member(&mut facts, "mail"); forbid_login(&mut facts) } => "mail";
            { add_member(&mut facts, "mail"); facts.role("billing").may_connect = false } => "mail";
            facts.change_policy(|stored| stored.logins.clear()) => "billing";
            {
                facts.change_policy(|stored| stored.logins.clear());
                forbid_login(&mut facts);
            } => "";
        }
    }

    #[test]
    fn a_setting_is_harmful_if_its_value_makes_inserts_fail() {
        for (setting, value, is_harmful) in [
            ("default_transaction_read_only", "on", true),
            ("default_transaction_read_only", "True", true),
            ("default_transaction_read_only", "off", false),
            ("statement_timeout", "19", true),
            ("statement_timeout", "20", false),
            ("statement_timeout", "0", false),
            ("transaction_timeout", "5ms", true),
            ("idle_in_transaction_session_timeout", "5s", false),
            ("role", "none", false),
            ("role", "consumers", false),
            ("role", "analyst", true),
            ("row_security", "off", false),
            ("work_mem", "1", false),
        ] {
            let facts =
                Facts::guarded().with(|facts| add_setting(facts, "billing", setting, value));
            assert_eq!(
                has_harmful_setting(&facts),
                is_harmful,
                "{setting} = {value}"
            );
        }
    }

    #[test]
    fn only_the_settings_of_consumers_count() {
        let read_only = |facts: &mut Facts, role| {
            add_setting(facts, role, "default_transaction_read_only", "on");
        };
        let name_no_roles = |facts: &mut Facts| {
            facts.change_policy(|stored| stored.policy.consumer_roles.clear());
        };
        cases! {
            given facts = Facts::guarded();
            check has_harmful_setting(&facts);

            read_only(&mut facts, "owner") => false;
            read_only(&mut facts, "consumers") => false;
            { read_only(&mut facts, "billing"); facts.role("billing").may_insert = false } => false;
            { read_only(&mut facts, "billing"); facts.role("billing").groups.clear() } => false;
            { read_only(&mut facts, "billing"); name_no_roles(&mut facts) } => true;
            { read_only(&mut facts, "owner"); name_no_roles(&mut facts) } => false;
            {
                add_setting(&mut facts, "billing", "row_security", "off");
                facts.role("billing").is_under_row_security = true;
            } => true;
            {
                add_setting(&mut facts, "billing", "row_security", "on");
                facts.role("billing").is_under_row_security = true;
            } => false;
        }
    }
}
