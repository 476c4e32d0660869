//! `inboxd acknowledge`: accepts that the messages of a day are lost, which ends the failure.

use super::CommandError;
use crate::{
    inbox::{Day, Inbox},
    postgres::{
        Session, Store, catalog,
        store::{
            events::{self, Audit},
            partitions,
        },
    },
};

pub(crate) async fn acknowledge(
    session: &mut Session,
    inbox: &Inbox,
    day: Day,
    audit: &Audit,
) -> Result<(), CommandError> {
    let now = catalog::server_state(session).await?.now;
    let lost = inbox
        .lost(now)
        .filter(|partition| partition.range.overlaps(day.into()));
    let mut statements: Vec<_> = lost
        .map(|partition| partitions::delete(inbox, &partition.name))
        .collect();
    if statements.is_empty() {
        return Err(CommandError::NotFound(format!(
            "{day} of {} is not lost",
            inbox.name()
        )));
    }
    statements.push(events::insert(
        audit,
        &format!("acknowledge {} {day}", inbox.name()),
    ));
    Ok(Store::open(session).await?.write(statements).await?)
}
