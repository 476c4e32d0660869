//! `keep_while`: keeps a day as long as one of its rows matches the operator's condition.
//!
//! An explicit setting is compiled into a function of the owner. The stored text is only shown.
//! An inbox has one such function, so the condition that was stored last applies to all replicas.

use super::grants;
use crate::{
    inbox::{ObjectNames, QualifiedName, StoredPolicy},
    inspect::Inbox,
    postgres::{Sql, sql, sql_file},
};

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

/// Creates the function, if this process has the policy's condition as an explicit setting.
pub(crate) fn compile(inbox: &Inbox) -> Vec<Sql> {
    let is_current = |condition: &&String| inbox.policy().keep_while.as_ref() == Some(condition);
    let Some(condition) = inbox.settings.keep_while.as_ref().filter(is_current) else {
        return Vec::new();
    };
    let function = function(&inbox.object_names(), &inbox.stored);
    vec![
        validate(inbox.name(), condition),
        sql!(sql_file!("partitions/keep_while"), function, condition),
        grants::revoke_all_on_function(&function, "regclass"),
    ]
}

/// Fails if a partition has unfinished work. Empty if no replica has a condition.
///
/// The function is compiled again if possible, because somebody may have dropped it.
pub(crate) fn check(inbox: &Inbox, partition: &QualifiedName) -> Vec<Sql> {
    let mut statements = compile(inbox);
    if inbox.policy().keep_while.is_some() {
        statements.push(sql!(
            "select {function}({day}::regclass)",
            function = function(&inbox.object_names(), &inbox.stored),
            day = partition.quoted()
        ));
    }
    statements
}

/// It is named after the inbox's id, which a rename does not change.
pub(crate) fn function(names: &ObjectNames, stored: &StoredPolicy) -> QualifiedName {
    names
        .prefix
        .sibling(format!("keep_while_{}", stored.id.simple()))
}
