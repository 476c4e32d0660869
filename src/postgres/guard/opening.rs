//! Opens new days for inserts, by raising the last day in the default of `inbox_day`.
//!
//! Every session must know a day before the first insert into it. A session can miss one of several
//! attaches in a row. So we wait for those that use the inbox, and then invalidate their caches.

use super::functions::Guard;
use crate::{
    inbox::{Day, OpenDays, QualifiedName},
    postgres::{DbError, ErrorKind, Session, Sql, catalog, sql},
};

/// Opens the days that are attached now. It is an error if some of the planned ones are missing.
pub(crate) async fn open(
    session: &mut Session,
    inbox: &QualifiedName,
    planned: OpenDays,
) -> Result<(), DbError> {
    let today = Day::containing(catalog::server_state(session).await?.now);
    let mut guard = Guard::load(session, inbox).await?;
    let attached = guard.parent.attached_days();
    guard
        .change(session, |state| state.accept_days(&attached))
        .await?;
    guard.wait_for_active_sessions(session).await?;
    let days = guard.state.days_to_open(&attached, today);
    let statements = guard.open(days);
    guard.execute(session, statements).await?;
    let current = days.current(today);
    let message = if days.last_day < planned.last_day {
        format!("there is no partition after {}", days.last_day)
    } else if !attached.contains(&current) {
        format!("there is no partition for {current}")
    } else {
        return Ok(());
    };
    Err(DbError::new(ErrorKind::Refused, message))
}

impl Guard {
    fn open(&mut self, days: OpenDays) -> Vec<Sql> {
        let invalidate = sql!(
            "alter table only {inbox} alter inbox_day set statistics -1",
            inbox = self.parent.name
        );
        let save = self.save(self.state.clone().with_open(days));
        [vec![invalidate], save, vec![self.raise_latest_day()]].concat()
    }
}
