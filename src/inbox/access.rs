//! Whether consumers can still insert: their roles, privileges, policies and session settings.
//!
//! Only `consumer_roles` must be able to. Any other role may have lost its access on purpose.

use std::{collections::BTreeMap, time::Duration};

use humantime_serde::re::humantime::parse_duration;
use serde::Deserialize;

use super::{Defect, Identifier, PartitionBy, QualifiedName, StoredPolicy, Table};

/// The first insert of a session compiles the guard, which takes some milliseconds.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);

/// A role in relation to one table, as `sql/catalog/roles.sql` reads it.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct RoleFacts {
    name: Identifier,
    can_log_in: bool,
    may_connect: bool,
    may_use_schema: bool,
    may_insert: bool,
    may_select: bool,
    /// The sequences in the table's defaults that it may not use.
    closed_sequences: Vec<QualifiedName>,
    is_under_row_security: bool,
    insert_policies: Vec<InsertPolicy>,
    /// The roles of the policy whose privileges it has.
    groups: Vec<Identifier>,
    settings: Vec<SessionSetting>,
}

/// A policy of row-level security that applies to a role's inserts.
#[derive(Debug, Clone, Deserialize)]
struct InsertPolicy {
    name: Identifier,
    is_permissive: bool,
    /// False if its condition is a constant that no row meets.
    may_pass: bool,
}

/// A setting from `alter role`, `alter database` or the server's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct SessionSetting {
    pub(crate) name: Identifier,
    pub(crate) value: String,
    pub(crate) role: Option<Identifier>,
    pub(crate) database: Option<Identifier>,
    pub(crate) is_server_wide: bool,
}

/// What a role needs and does not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lack {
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
pub(super) fn logins(table: &Table, stored: &StoredPolicy) -> BTreeMap<Identifier, Identifier> {
    let login_of = |group: &Identifier| {
        let last = stored.logins.get(group);
        let mut working = members(table, group)
            .filter(|role| role.can_log_in && role.may_connect)
            .map(|role| &role.name);
        let same = working.clone().find(|name| Some(*name) == last);
        Some((group.clone(), same.or(working.next()).or(last)?.clone()))
    };
    stored
        .policy
        .consumer_roles
        .iter()
        .filter_map(login_of)
        .collect()
}

pub(super) fn defects(table: &Table, stored: &StoredPolicy) -> Vec<Defect> {
    // A new consumer role gets its privileges when the policy is stored.
    let mut groups = table
        .stored_policy()
        .map_or(Vec::new(), |old| old.policy.consumer_roles);
    groups.retain(|group| stored.policy.consumer_roles.contains(group));

    let of_owner = table
        .schemas_closed_to_owner
        .iter()
        .cloned()
        .map(Lack::Usage);
    let of_owner = of_owner.chain(table.owner_lacks_rights.then_some(Lack::OwnersPrivileges));
    let mut lacks = Vec::from_iter(of_owner.map(|lack| (table.owner.name.clone(), lack)));
    for group in &groups {
        lacks.extend(lacks_of(table, group, stored.logins.get(group)));
    }
    let mut defects = Vec::from_iter((!lacks.is_empty()).then_some(Defect::NoAccess(lacks)));
    if table.database.is_closed {
        defects.push(Defect::ClosedDatabase(table.database.name.clone()));
    }
    for role in table
        .roles
        .iter()
        .filter(|role| role.can_log_in && role.may_insert)
    {
        // inboxd overrides the settings of its own sessions, and those are the owner's.
        let is_consumer = groups.is_empty() && role.name != table.owner.name
            || groups.iter().any(|group| role.is_in(group));
        for setting in &role.settings {
            if setting.disables_triggers() && table.partition_by() == Some(PartitionBy::InboxDay) {
                defects.push(Defect::TriggersOff(setting.clone()));
            } else if is_consumer && setting.fails_inserts(role, table) {
                defects.push(Defect::HarmfulSetting(setting.clone()));
            }
        }
    }
    defects
}

/// The owner may be a member only to administer the group.
fn members<'a>(
    table: &'a Table,
    group: &Identifier,
) -> impl Iterator<Item = &'a RoleFacts> + Clone {
    table.roles.iter().filter(move |role| {
        role.name == *group || role.is_in(group) && role.name != table.owner.name
    })
}

fn lacks_of(
    table: &Table,
    group: &Identifier,
    login: Option<&Identifier>,
) -> Vec<(Identifier, Lack)> {
    let find = |name: &Identifier| table.roles.iter().find(|role| role.name == *name);
    let Some(facts) = find(group) else {
        return vec![(group.clone(), Lack::Existence)];
    };
    let schema = Identifier(table.name.schema.clone());
    let passes = |role: &RoleFacts| {
        let mut policies = role.insert_policies.iter();
        !role.is_under_row_security || policies.any(|one| one.is_permissive && one.may_pass)
    };
    let mut needs = vec![
        (facts.may_use_schema, group, Lack::Usage(schema)),
        (
            facts.may_insert && facts.may_select,
            group,
            Lack::InsertAndSelect,
        ),
        (members(table, group).any(passes), group, Lack::InsertPolicy),
    ];
    for policy in facts
        .insert_policies
        .iter()
        .filter(|_| facts.is_under_row_security)
    {
        let is_met = policy.is_permissive || policy.may_pass;
        needs.push((is_met, group, Lack::ExemptionFrom(policy.name.clone())));
    }
    for sequence in &facts.closed_sequences {
        let is_met = members(table, group).any(|role| !role.closed_sequences.contains(sequence));
        needs.push((is_met, group, Lack::Sequence(sequence.clone())));
    }
    match login.map(|name| (name, find(name))) {
        Some((name, Some(role))) => needs.extend([
            (role.can_log_in, name, Lack::Login),
            (
                role.may_connect,
                name,
                Lack::Connect(table.database.name.clone()),
            ),
            (role.is_in(group), name, Lack::Membership(group.clone())),
        ]),
        Some((name, None)) => needs.push((false, name, Lack::Existence)),
        None => {}
    }
    let unmet = needs.into_iter().filter(|(is_met, ..)| !is_met);
    unmet.map(|(_, role, lack)| (role.clone(), lack)).collect()
}

impl RoleFacts {
    fn is_in(&self, group: &Identifier) -> bool {
        self.name == *group || self.groups.contains(group)
    }
}

impl SessionSetting {
    fn disables_triggers(&self) -> bool {
        self.name.0 == "session_replication_role" && self.value.eq_ignore_ascii_case("replica")
    }

    fn fails_inserts(&self, role: &RoleFacts, table: &Table) -> bool {
        let value = self.value.to_lowercase();
        let is_on = value == "on" || value.starts_with(['t', 'y', '1']);
        let may_insert = |other: &RoleFacts| other.name.0 == self.value && other.may_insert;
        match &*self.name.0 {
            "default_transaction_read_only" => is_on,
            "row_security" => role.is_under_row_security && !is_on,
            "role" => value != "none" && !table.roles.iter().any(may_insert),
            "statement_timeout" | "transaction_timeout" | "idle_in_transaction_session_timeout" => {
                let timeout = parse_duration(&value).or_else(|_| parse_duration(&(value + "ms")));
                timeout.is_ok_and(|timeout| !timeout.is_zero() && timeout < MIN_TIMEOUT)
            }
            _ => false,
        }
    }
}
