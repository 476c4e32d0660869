//! A role as `sql/catalog/roles.sql` reads it: its privileges on one inbox, and its settings.

use serde::Deserialize;

use crate::service::inbox::{Identifier, QualifiedName};

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct RoleFacts {
    pub(crate) name: Identifier,
    pub(crate) login_obstacles: Vec<LoginObstacle>,
    pub(crate) inheritance: Inheritance,
    pub(crate) may_connect: bool,
    pub(crate) may_use_schema: bool,
    pub(crate) may_insert: bool,
    pub(crate) may_select: bool,
    /// The sequences in the table's column defaults that the role has no privilege to use.
    pub(crate) closed_sequences: Vec<QualifiedName>,
    pub(crate) is_under_row_security: bool,
    pub(crate) insert_policies: Vec<InsertPolicy>,
    /// The other roles whose privileges this role inherits, directly or not. A superuser has none.
    pub(crate) groups: Vec<Identifier>,
    pub(crate) settings: Vec<SessionSetting>,
}

impl RoleFacts {
    pub(crate) fn can_log_in(&self) -> bool {
        self.login_obstacles.is_empty()
    }

    /// Whether the role is exempt from row-level security, or a permissive policy lets it insert
    /// some rows. Restrictive policies are not considered, and can still reject every row.
    pub(crate) fn may_pass_row_security(&self) -> bool {
        !self.is_under_row_security
            || self
                .insert_policies
                .iter()
                .any(|policy| policy.is_permissive && policy.may_pass)
    }

    /// Whether the role is this group, or inherits its privileges.
    pub(crate) fn is_in(&self, group: &Identifier) -> bool {
        self.name == *group || self.groups.contains(group)
    }
}

/// An attribute of a role that keeps it from logging in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LoginObstacle {
    NoLogin,
    NoConnections,
    ExpiredPassword,
}

/// Whether a role inherits the privileges of its groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Inheritance {
    On,
    Off,
    /// From PostgreSQL 16 on, each membership has its own option.
    PerGrant,
}

/// A policy of row-level security that applies to a role's inserts.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct InsertPolicy {
    pub(crate) name: Identifier,
    pub(crate) is_permissive: bool,
    /// False if the policy rejects every row, as with `with check (false)`.
    pub(crate) may_pass: bool,
}

/// A setting from `alter role` or `alter database`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct SessionSetting {
    pub(crate) name: Identifier,
    pub(crate) value: String,
    pub(crate) role: Option<Identifier>,
    pub(crate) database: Option<Identifier>,
}
