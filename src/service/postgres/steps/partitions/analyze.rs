//! Step: analyses a partition that has outgrown its statistics, so that cached plans are made
//! again.
//!
//! It reads a sample of the rows, and takes no lock that blocks an insert, an update or a read.

use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::Target,
    postgres::{History, Properties, Session, WaitsFor, sql},
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Writers,
    reads_whole_partitions: false,
    history: History::Summary("analysed"),
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let analyze = sql!("analyze {partition}", partition = target.partition);
    session.execute_as(&inbox.parent.owner, vec![analyze]).await
}
