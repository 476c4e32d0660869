//! Checks that inboxd's objects have the inbox's read privileges, and no writer but the owner.

use std::collections::BTreeSet;

use crate::service::inbox::{Function, Identifier, Parent, Relation};

/// inboxd's trigger functions that other roles may execute, possibly as the functions' owner.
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

/// inboxd's tables and sequence whose grants are not exactly `select` for the inbox's readers, or
/// whose owner lacks privileges on them. Those that have another owner than the inbox are left out.
pub(crate) fn relations_with_wrong_privileges(table: &Parent) -> Vec<&Relation> {
    let readers = table.readers();
    table
        .our_relations()
        .filter(|relation| relation.owner == table.owner.name)
        .filter(|relation| relation.owner_lacks_rights || !grants_only_select(relation, &readers))
        .collect()
}

/// The roles that can read one of inboxd's tables, but are not among the inbox's readers.
pub(crate) fn former_readers(table: &Parent) -> BTreeSet<&Identifier> {
    let relations = relations_with_wrong_privileges(table);
    let grants = relations.into_iter().flat_map(|relation| &relation.grants);
    let reads = grants.filter(|grant| grant.privilege == "SELECT");
    &reads.map(|grant| &grant.role).collect::<BTreeSet<_>>() - &table.readers()
}

/// Whether each of the readers has `select`, and nobody has anything else.
fn grants_only_select(relation: &Relation, readers: &BTreeSet<&Identifier>) -> bool {
    let grants = &relation.grants;
    let grantees: BTreeSet<_> = grants.iter().map(|grant| &grant.role).collect();
    grantees == *readers && grants.iter().all(|grant| grant.privilege == "SELECT")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    #[test]
    fn the_readers_of_the_inbox_and_nobody_else_may_read_its_tables() {
        let all = "18, 19, 20, 21, 22, 23, 24, days.inbox_latest, days.inbox_filter_1";
        cases! {
            given facts = Facts::guarded();
            check brief(relations_with_wrong_privileges(&facts.table).iter().map(|it| &it.name));

            unchanged() => "";
            facts.partition(20).grants.clear() => "20";
            facts.partition(20).grants.push(grant("analyst", "SELECT")) => "20";
            facts.partition(20).grants.push(grant("consumers", "INSERT")) => "20";
            facts.partition(20).owner_lacks_rights = true => "20";
            { facts.partition(20).grants.clear(); facts.partition(20).owner = id("admin") } => "";
            { facts.partition(20).grants.clear(); facts.partition(20).comment = None } => "";
            facts.table.grants.push(grant("analyst", "SELECT")) => all;
            facts.table.grants.push(grant("cleaner", "DELETE")) => "";
            facts.table.has_row_security = true => all;
            {
                facts.table.has_row_security = true;
                facts.table.grants[0].bypasses_row_security = true;
            } => "";
        }
    }

    #[test]
    fn other_roles_may_call_only_the_default_of_inbox_day() {
        cases! {
            given facts = Facts::guarded();
            check brief(functions_with_wrong_privileges(&facts.table).iter().map(|f| &f.name));

            unchanged() => "";
            facts.function("guard").others_may_execute = true => "days.inbox_guard";
            {
                facts.function("guard").others_may_execute = true;
                facts.function("guard").owner = id("admin");
            } => "";
        }
    }
}
