//! Installs the functions whose text is the same for all inboxes. Each gets a comment with its
//! revision and its checksum, by which `inspect/functions.rs` recognises it.

use super::grants;
use crate::service::{
    inbox::{ObjectNames, Parent, marker},
    inspect::FixedFunction,
    postgres::{Sql, ToSql, sql},
};

/// Creates or replaces a function. That blocks no insert.
pub(crate) fn create_sql(function: FixedFunction, table: &Parent, names: &ObjectNames) -> Vec<Sql> {
    let name = function.name(names);
    vec![
        Sql::render(function.template(), &[("function", name.to_sql())]),
        sql!(
            "comment on function {name}() is {comment}",
            name,
            comment = marker::encode(&function.marker(table))
        ),
        grants::revoke_all_on_function_sql(&name),
    ]
}
