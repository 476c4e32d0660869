//! Step: records the attached tables that hide no rows from the guard, so that the rows which they
//! get from now on cause no alarm.
//!
//! The step changes one comment, and locks no table.

use crate::service::{
    error::Result,
    inbox::Inbox,
    postgres::{History, Properties, Session, WaitsFor, guard::attachments},
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let statements = vec![attachments::record_harmless_sql(inbox)];
    session.execute_as(&inbox.parent.owner, statements).await
}
