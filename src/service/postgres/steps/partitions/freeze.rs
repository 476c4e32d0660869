//! Step: freezes the rows of a partition. It takes no lock that blocks an insert, an update or a
//! read.

use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::Target,
    postgres::{
        History, Part, Properties, Role, Script, Session, WaitsFor, scan_limit,
        script::LOCK_TIMEOUT, sql,
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Writers,
    reads_whole_partitions: true,
    history: History::Summary("froze"),
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    // Cleaning the index would read all of it, and truncating the file would block inserts.
    let vacuum = sql!(
        "vacuum (freeze, index_cleanup off, truncate off) {partition}",
        partition = target.partition
    );
    let role = Role::owner(&inbox.parent.owner);
    let limit = scan_limit::of_table(session, &inbox.parent).await?;
    let script =
        Script::new(role, vec![Part::Standalone(vacuum)]).with_timeouts(LOCK_TIMEOUT, limit);

    session.execute(&script).await
}
