//! A statement runs as the owner of the tables that it uses, whichever role has connected.
//!
//! New objects therefore belong to that owner, and the owner's triggers, defaults and checks do not
//! run with the rights of the connected role. SECURITY.md describes the limits of this protection.

use serde::Deserialize;

use super::{Sql, ToSql, sql, sql_file};
use crate::service::inbox::{Identifier, Owner};

#[derive(Debug, Clone)]
pub(crate) enum Role {
    /// The role that inboxd logged in as. Catalog queries use it.
    Login,
    Owner(Identifier),
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Login {
    pub(crate) name: Identifier,
    /// `current_user` after login. It differs from `name` if the setting `role` is configured.
    pub(crate) default_role: Identifier,
    /// Whether the login role is a superuser, or can become one with `set role`.
    pub(crate) is_superuser: bool,
    may_create_temporary_functions: bool,
}

impl Role {
    /// The role for DDL. The statements fail if the login role may not `set role` to the owner.
    pub(crate) fn owner(owner: &Owner) -> Self {
        Self::Owner(owner.name.clone())
    }

    /// The role for reading and writing rows: the owner if possible, or else the login role.
    pub(crate) fn owner_or_login(owner: &Owner) -> Self {
        if owner.is_available {
            Self::owner(owner)
        } else {
            Self::Login
        }
    }
}

impl ToSql for Role {
    fn to_sql(&self) -> Sql {
        match self {
            Self::Login => sql!("default"),
            Self::Owner(name) => name.to_sql(),
        }
    }
}

/// Whether the caller reads the result of a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Returns {
    Nothing,
    Value,
}

impl Login {
    /// Wraps a statement in a `security definer` function of the role that should run it. With only
    /// `set role`, that role's triggers could regain the login role's rights with `reset role`.
    pub(super) fn confine_sql(&self, role: &Role, statement: Sql, returns: Returns) -> Sql {
        let Role::Owner(owner) = role else {
            return statement;
        };
        // The login role has nothing to regain from itself. Without the right to create the
        // temporary function, `set role` is the only protection.
        if *owner == self.name || !self.may_create_temporary_functions {
            return statement;
        }
        sql!(
            sql_file!("session/as_owner"),
            owner,
            owner_name = owner.as_literal(),
            statement = statement.to_string(),
            is_query = returns == Returns::Value,
        )
    }
}
