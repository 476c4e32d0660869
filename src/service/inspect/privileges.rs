//! Checks that inboxd's objects have the inbox's read privileges, and no writer but the owner.

use std::collections::BTreeSet;

use crate::service::inbox::{Function, Identifier, Parent, Relation};

/// inboxd's trigger functions that other roles may execute, possibly with the owner's rights.
pub(crate) fn functions_with_wrong_privileges(table: &Parent) -> Vec<&Function> {
    let Some(objects) = &table.objects else {
        return Vec::new();
    };
    // Every consumer calls this function, through the default of `inbox_day`.
    let day_function = objects.names.day_function();
    table
        .functions()
        .filter(|function| function.owner == table.owner.name && function.name != day_function)
        .filter(|function| function.others_may_execute)
        .collect()
}

/// inboxd's tables and sequence whose grants are not exactly `select` for the inbox's readers.
pub(crate) fn relations_with_wrong_privileges(table: &Parent) -> Vec<&Relation> {
    let readers = table.readers();
    table
        .our_relations()
        .filter(|relation| relation.owner == table.owner.name)
        .filter(|relation| relation.owner_lacks_rights || !grants_only_select(relation, &readers))
        .collect()
}

/// Whether each of the readers has `select`, and nobody has anything else.
fn grants_only_select(relation: &Relation, readers: &BTreeSet<&Identifier>) -> bool {
    let grants = &relation.grants;
    let grantees: BTreeSet<_> = grants.iter().map(|grant| &grant.role).collect();
    grantees == *readers && grants.iter().all(|grant| grant.privilege == "SELECT")
}
