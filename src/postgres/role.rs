//! A statement runs as the owner of the tables that it uses, whichever role has connected.
//!
//! So new objects belong to that owner, and the owner's triggers, defaults and checks do not run
//! with the rights of the connected role. SECURITY.md has the limits of this protection.

use serde::Deserialize;

use super::{Sql, ToSql, sql, sql_file};
use crate::{inbox::Identifier, inspect::Owner};

#[derive(Debug, Clone)]
pub(crate) enum Role {
    /// The connected role. It reads the catalog.
    Login,
    Owner(Identifier),
}

/// The role that has connected.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Login {
    pub(crate) name: Identifier,
    /// It differs if the role or the URL has the setting `role`.
    pub(crate) default_role: Identifier,
    /// Whether it is a superuser, or may become one.
    pub(crate) is_superuser: bool,
    may_create_temporary_functions: bool,
}

impl Role {
    /// For statements that create or change objects. They fail if the role is not available.
    pub(crate) fn owner(owner: &Owner) -> Self {
        Self::Owner(owner.name.clone())
    }

    /// For statements on rows, for which a grant is enough.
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

impl Login {
    /// Wraps a statement for another role in a `security definer` function of that role. With
    /// `set role` alone, the role's code could get our rights back with `reset role`.
    pub(super) fn confine(&self, role: &Role, statement: &Sql, is_query: bool) -> Sql {
        match role {
            Role::Owner(owner) if *owner != self.name && self.may_create_temporary_functions => {
                sql!(
                    sql_file!("session/as_owner"),
                    owner,
                    owner_name = owner.0,
                    statement = statement.to_string(),
                    is_query,
                )
            }
            _ => statement.clone(),
        }
    }
}
