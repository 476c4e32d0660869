//! Checks that consumers can still insert: their roles, privileges, policies and session settings.
//!
//! Only the roles in `consumer_roles` and the owner are checked for missing access. Others may have
//! lost their access on purpose.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::service::{
    duration,
    inbox::{
        Defect, Identifier, LostAccess, MissingAccess, Parent, RoleFacts, SessionSetting,
        StoredPolicy,
    },
};

/// A shorter timeout can cancel a session's first insert, which has to compile the guard trigger.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);

/// Returns the logins of a consumer role: its members that can log in and connect, except those
/// that inherit from another such login. Without a role, it starts from all roles that may insert.
///
/// A member of the application's login is assumed to be a person or inboxd. It must neither raise
/// an alarm nor hide the application's faults.
fn logins_of<'a>(table: &'a Parent, group: Option<&Identifier>) -> Vec<&'a RoleFacts> {
    let mut logins: Vec<_> = table
        .roles
        .iter()
        .filter(|role| group.map_or(role.may_insert, |group| role.is_in(group)))
        .filter(|role| role.can_log_in() && role.may_connect)
        .collect();
    let names: BTreeSet<_> = logins.iter().map(|role| &role.name).collect();
    logins.retain(|role| !role.groups.iter().any(|group| names.contains(group)));
    logins
}

/// For each consumer role, chooses a member that can log in, to be stored with the policy. If all
/// members lose their access later, the stored one stays, and the health check reports what it
/// lacks. A consumer role that never had such a member gets no entry, and is not reported.
pub(super) fn choose_logins(
    table: &Parent,
    stored: &StoredPolicy,
) -> BTreeMap<Identifier, Identifier> {
    let mut logins = BTreeMap::new();
    for group in &stored.policy.consumer_roles {
        let working: Vec<_> = logins_of(table, Some(group))
            .into_iter()
            .filter(|role| is_member(table, role, group))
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
pub(super) fn missing(table: &Parent, stored: &StoredPolicy) -> Vec<Defect> {
    let groups = granted_roles(table, stored);
    let mut defects = Vec::new();
    let mut report = |role: &Identifier, missing: Vec<_>, last_member_of: Option<&Identifier>| {
        if !missing.is_empty() {
            defects.push(Defect::NoAccess(LostAccess {
                role: role.clone(),
                missing,
                last_member_of: last_member_of.cloned(),
            }));
        }
    };

    report(&table.owner.name, missing_for_owner(table), None);
    for group in &groups {
        let Some(facts) = find_role(table, group) else {
            report(group, vec![MissingAccess::Existence], None);
            continue;
        };
        report(group, missing_for_group(table, facts), None);

        if let Some(login) = stored.logins.get(group) {
            let guessed_for = (!groups.contains(login)).then_some(group);
            report(login, missing_for_login(table, login, group), guessed_for);
        }
    }
    defects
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
    // A person who inherits from the owner may have been recorded while the owner could not log in.
    // That entry stays, because the owner is never recorded in its place.
    let logins = logins_of(table, Some(group));
    if logins.iter().any(|other| role.groups.contains(&other.name)) {
        return Vec::new();
    }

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

/// Finds the role and database settings that stop every login of a consumer role.
pub(super) fn harmful_settings(table: &Parent, stored: &StoredPolicy) -> Vec<Defect> {
    let groups = granted_roles(table, stored);
    let mut settings = Vec::new();
    if groups.is_empty() {
        settings.extend(settings_that_stop_all(table, None));
    }
    for group in &groups {
        settings.extend(settings_that_stop_all(table, Some(group)));
    }

    let defect = |setting: &SessionSetting| Defect::HarmfulSetting {
        setting: setting.clone(),
        guessed_login: setting.role.clone().filter(|role| !groups.contains(role)),
    };
    settings.into_iter().map(defect).collect()
}

/// Returns the harmful settings of the logins that may insert. Empty if one of them has none.
fn settings_that_stop_all<'a>(
    table: &'a Parent,
    group: Option<&Identifier>,
) -> Vec<&'a SessionSetting> {
    let mut harmful = Vec::new();
    for login in logins_of(table, group).iter().filter(|it| it.may_insert) {
        let is_harmful = |setting: &&SessionSetting| fails_inserts(setting, login, table);
        let of_login: Vec<_> = login.settings.iter().filter(is_harmful).collect();
        if of_login.is_empty() {
            return Vec::new();
        }
        harmful.extend(of_login);
    }
    harmful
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

fn members<'a>(table: &'a Parent, group: &Identifier) -> impl Iterator<Item = &'a RoleFacts> {
    let roles = table.roles.iter();
    roles.filter(move |role| is_member(table, role, group))
}

/// Whether the role is the group or one of its members. The table's owner does not count as a
/// member, because it may be one only to administer the group.
fn is_member(table: &Parent, role: &RoleFacts, group: &Identifier) -> bool {
    role.name == *group || (role.is_in(group) && role.name != table.owner.name)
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
        let mut all = Vec::new();
        for defect in facts.defects() {
            if let Defect::NoAccess(LostAccess { role, missing, .. }) = defect {
                all.extend(missing.into_iter().map(|access| (role.clone(), access)));
            }
        }
        all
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

    /// Adds a login that may insert and inherits from `groups`. It is listed before the others.
    fn add_login<'a>(facts: &'a mut Facts, name: &str, groups: &[&str]) -> &'a mut RoleFacts {
        let login = RoleFacts {
            name: id(name),
            groups: groups.iter().map(|group| id(group)).collect(),
            ..Facts::guarded().role("billing").clone()
        };
        facts.table.roles.insert(0, login);
        facts.role(name)
    }

    fn forbid_login(role: &mut RoleFacts) {
        role.login_obstacles = vec![LoginObstacle::NoLogin];
    }

    fn add_setting(role: &mut RoleFacts, name: &str, value: &str) {
        role.settings.push(SessionSetting {
            name: id(name),
            value: value.into(),
            role: Some(role.name.clone()),
            database: None,
        });
    }

    fn read_only(role: &mut RoleFacts) {
        add_setting(role, "default_transaction_read_only", "on");
    }

    /// The roles whose settings are reported.
    fn blamed(facts: &Facts) -> String {
        brief(facts.defects().into_iter().flat_map(|defect| match defect {
            Defect::HarmfulSetting { setting, .. } => setting.role,
            other => panic!("{other}"),
        }))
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
            forbid_login(facts.role("billing")) => [(id("billing"), Login(LoginObstacle::NoLogin))];
            facts.role("billing").may_connect = false => [(id("billing"), Connect(id("shop")))];
            facts.role("billing").groups.clear()
                => [(id("billing"), Membership(id("consumers"), Inheritance::On))];

            // The recorded member is no consumer, because it inherits from a working login.
            {
                facts.role("owner").groups.push(id("consumers"));
                facts.role("billing").groups.push(id("owner"));
                forbid_login(facts.role("billing"));
            } => [];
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
        let with_mail = Facts::guarded().with(|facts| _ = add_login(facts, "mail", &["consumers"]));
        cases! {
            given facts = with_mail.clone();
            check brief(facts.inbox().stored.logins.values());

            unchanged() => "billing";
            read_only(facts.role("billing")) => "billing";
            forbid_login(facts.role("billing")) => "mail";
            facts.role("billing").may_connect = false => "mail";
            facts.role("billing").groups.push(id("mail")) => "mail";
            facts.table.roles.iter_mut().for_each(forbid_login) => "billing";
            facts.change_policy(|stored| stored.logins.clear()) => "mail";
            {
                facts.change_policy(|stored| stored.logins.clear());
                facts.table.roles.iter_mut().for_each(forbid_login);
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
            let mut facts = Facts::guarded();
            add_setting(facts.role("billing"), setting, value);
            let is_reported = blamed(&facts) == "billing";
            assert_eq!(is_reported, is_harmful, "{setting} = {value}");
        }
        cases! {
            given facts = Facts::guarded();
            check { facts.role("billing").is_under_row_security = true; blamed(&facts) };

            add_setting(facts.role("billing"), "row_security", "off") => "billing";
            add_setting(facts.role("billing"), "row_security", "on") => "";
        }
    }

    #[test]
    fn a_group_fails_only_if_none_of_its_logins_works() {
        let time_out = |role: &mut _| add_setting(role, "statement_timeout", "5");
        cases! {
            given facts = Facts::guarded().with(|facts| read_only(facts.role("billing")));
            check blamed(&facts);

            unchanged() => "billing";
            add_login(&mut facts, "mail", &["consumers"]) => "";
            facts.role("owner").groups.push(id("consumers")) => "";
            facts.role("billing").may_insert = false => "";
            time_out(add_login(&mut facts, "mail", &["consumers"])) => "mail, billing";
            forbid_login(add_login(&mut facts, "mail", &["consumers"])) => "billing";
            add_login(&mut facts, "mail", &["consumers"]).may_insert = false => "billing";
            facts.role("owner").groups = vec![id("billing"), id("consumers")] => "billing";
            add_login(&mut facts, "stranger", &[]) => "billing";
        }
    }

    #[test]
    fn each_listed_login_is_checked_and_its_members_are_not() {
        let mut listed = Facts::guarded();
        listed.change_policy(|it| it.policy.consumer_roles = vec![id("billing"), id("owner")]);
        add_login(&mut listed, "person", &["owner"]);
        cases! {
            given facts = listed.clone();
            check blamed(&facts);

            read_only(facts.role("person")) => "";
            read_only(facts.role("billing")) => "billing";
            read_only(facts.role("owner")) => "owner";
        }
    }
}
