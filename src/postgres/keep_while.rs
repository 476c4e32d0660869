//! `keep_while`: keeps a day as long as one of its rows matches the operator's condition.
//!
//! An explicit setting is compiled into a function of the owner. The stored text is only shown.

use super::{Sql, privileges, sql, sql_file};
use crate::inbox::{Inbox, ObjectNames, QualifiedName, StoredPolicy};

/// Fails if the condition does not fit the table. It reads no row.
pub(crate) fn validate(table: &QualifiedName, condition: &str) -> Sql {
    // The alias rejects a condition that names the table. It would fail for the days.
    let query = format!(
        "select from {} as day where ({condition}\n) limit 0",
        table.quoted()
    );
    sql!(
        "do $body$ declare found_row record; \
         begin for found_row in execute {query} loop end loop; end $body$",
        query
    )
}

pub(super) fn compile(inbox: &Inbox, condition: &str) -> Vec<Sql> {
    let function = function(&inbox.object_names(), &inbox.stored);
    vec![
        validate(inbox.name(), condition),
        sql!(sql_file!("templates/keep_while"), function, condition),
        privileges::revoke_all_on_function(&function, "regclass"),
    ]
}

/// Fails if a partition has unfinished work. `None` if no replica has a condition.
pub(super) fn check(inbox: &Inbox, partition: &QualifiedName) -> Option<Sql> {
    inbox
        .all_policies()
        .any(|policy| policy.keep_while.is_some())
        .then(|| {
            sql!(
                "select {function}({day}::regclass)",
                function = function(&inbox.object_names(), &inbox.stored),
                day = partition.quoted()
            )
        })
}

/// It is named after the inbox's id, which a rename does not change.
pub(crate) fn function(names: &ObjectNames, stored: &StoredPolicy) -> QualifiedName {
    names
        .prefix
        .sibling(format!("keep_while_{}", stored.id.simple()))
}
