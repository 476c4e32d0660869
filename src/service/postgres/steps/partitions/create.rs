//! Step: creates the partition of a day as a table of its own, and then attaches it.
//!
//! `create table … partition of` would lock the inbox against inserts. An attach does not.

use super::attach;
use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::Target,
    postgres::{History, Properties, Session, WaitsFor, ddl::partitions},
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 4,
    waits_for: WaitsFor::Writers,
    reads_whole_partitions: false,
    history: History::Summary("created"),
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let create = partitions::create_sql(target, inbox);
    let record = attach::record_if_empty_sql(inbox, target);
    attach::execute_and_attach(session, inbox, target, create, record).await
}
