//! The triggers that refuse an update or a delete by `ctid` alone, which would hit every day.

use super::{Sql, ddl, privileges, sql, sql_file};
use crate::inbox::{CHECK_CTID, Inbox};

/// For an inbox that is new, or that the transaction has locked.
pub(crate) fn create(inbox: &Inbox) -> Vec<Sql> {
    if !inbox.table.takes_triggers() {
        return Vec::new();
    }
    let function = inbox.object_names().check_ctid();
    vec![
        sql!(CHECK_CTID, function),
        privileges::revoke_all_on_function(&function, ""),
        sql!(
            sql_file!("templates/ctid_triggers"),
            inbox = inbox.name(),
            function
        ),
    ]
}

pub(super) fn repair(inbox: &Inbox) -> Vec<Sql> {
    [
        ddl::lock_briefly(inbox.name(), "share row exclusive"),
        create(inbox),
    ]
    .concat()
}
