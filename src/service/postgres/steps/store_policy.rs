//! Step: stores the bookkeeping in the comment on the partition column, or restores the policy from
//! its copy. It takes no lock that blocks an insert.

use super::{History, Properties};
use crate::service::{
    error::Result,
    inbox::{Inbox, StoredPolicy},
    postgres::{
        Part, Session, WaitsFor,
        ddl::{comments, lock_limits},
    },
};

pub(super) fn properties(inbox: &Inbox) -> Properties {
    // The stored policy includes bookkeeping, such as removed partitions. A change to that gets no
    // event.
    let is_same = |old: StoredPolicy| old.policy == *inbox.policy() && old.table == *inbox.name();
    let is_routine = inbox.parent.stored_policy().is_some_and(is_same);
    let history = if is_routine {
        History::Routine
    } else {
        History::Policy
    };

    Properties {
        retries: 1,
        waits_for: WaitsFor::Users,
        reads_whole_partitions: false,
        history,
    }
}

pub(super) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let statements = comments::store_policy_sql(inbox);
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}
