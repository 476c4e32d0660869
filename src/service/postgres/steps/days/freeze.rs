//! Step: freezes the rows of a day. It takes no lock that blocks an insert, an update or a read.

use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::Target,
    postgres::{
        History, Part, Properties, Role, Script, Session, WaitsFor,
        script::{LOCK_TIMEOUT, SCAN_TIMEOUT},
        sql,
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Writers,
    reads_whole_days: true,
    history: History::Summary("froze"),
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, day: &Target) -> Result<()> {
    // Cleaning the index would read all of it, and truncating the file would block inserts.
    let vacuum = sql!(
        "vacuum (freeze, index_cleanup off, truncate off) {day}",
        day = day.partition
    );
    let role = Role::owner(&inbox.parent.owner);
    let script =
        Script::new(role, vec![Part::Standalone(vacuum)]).with_timeouts(LOCK_TIMEOUT, SCAN_TIMEOUT);

    session.execute(&script).await
}
