//! The triggers that refuse an update or a delete by `ctid` alone, which would hit every day.

use super::grants;
use crate::{
    inspect::{CHECK_CTID, Inbox},
    postgres::{Sql, sql, sql_file},
};

/// For an inbox that is new, or that the transaction has locked.
pub(crate) fn create(inbox: &Inbox) -> Vec<Sql> {
    if !inbox.parent.takes_triggers() {
        return Vec::new();
    }
    let function = inbox.object_names().check_ctid();
    vec![
        sql!(CHECK_CTID, function),
        grants::revoke_all_on_function(&function, ""),
        sql!(
            sql_file!("partitions/ctid_triggers"),
            inbox = inbox.name(),
            function
        ),
    ]
}
