//! Step: opens new partitions for inserts, by raising the upper limit of the default of
//! `inbox_day`.
//!
//! An insert fails if its session has cached a list of partitions without the new one, which can
//! happen after several attaches in a row. So the step waits for the sessions that use the inbox,
//! and then invalidates their caches. It takes no lock that blocks an insert.

use std::collections::BTreeSet;

use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Day, Inbox, OpenDays},
    postgres::{
        History, Properties, Session, WaitsFor, catalog,
        guard::{Guard, writers},
        sql,
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

/// Opens the days whose partitions are attached. Then fails if a planned day has no partition.
pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, planned: OpenDays) -> Result<()> {
    let today = catalog::today(session).await?;
    let mut guard = Guard::load(session, inbox.name()).await?;
    let attached = guard.parent.attached_days();

    guard
        .change(session, |state| state.accept_days(&attached))
        .await?;
    writers::wait_for_active_sessions(session, &mut guard).await?;

    let days = guard.state.days_to_open(&attached, today);
    guard.state.open = days;
    // This no-op `alter table` makes every session reload its cached list of partitions.
    let mut statements = vec![sql!(
        "alter table only {inbox} alter inbox_day set statistics -1",
        inbox = inbox.name()
    )];
    statements.extend(guard.save_sql());
    statements.push(guard.raise_latest_day_sql());
    session.execute_as(&guard.parent.owner, statements).await?;

    require_partitions(days, planned, &attached, today)
}

/// Fails if the open `days` end before the planned ones, or if new rows have no partition.
fn require_partitions(
    days: OpenDays,
    planned: OpenDays,
    attached: &BTreeSet<Day>,
    today: Day,
) -> Result<()> {
    if days.last_day < planned.last_day {
        let message = format!("there is no partition after {}", days.last_day);
        return Err(Error::new(ErrorKind::Refused, message));
    }
    let current = days.current(today);
    if !attached.contains(&current) {
        let message = format!("there is no partition for {current}");
        return Err(Error::new(ErrorKind::Refused, message));
    }
    Ok(())
}
