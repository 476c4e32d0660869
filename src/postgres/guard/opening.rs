//! Opens new days for inserts, by raising the last day in the default of `inbox_day`.
//!
//! Every session must know a day before the first insert into it. A session can miss one of several
//! attaches in a row. So we wait for those that use the inbox, and then invalidate their caches.

use super::functions::Guard;
use crate::{
    inbox::{Day, GuardState, OpenDays, QualifiedName, marker},
    inspect::Inbox,
    plan::Target,
    postgres::{
        DbError, ErrorKind, Part, Script, Session, Sql, advisory_locks::RUN_LOCK, catalog, sql,
        sql_file,
    },
};

/// Opens the days that are attached now. It is an error if some of the planned ones are missing.
pub(crate) async fn open(
    session: &mut Session,
    inbox: &QualifiedName,
    planned: OpenDays,
) -> Result<(), DbError> {
    let today = Day::containing(catalog::server_state(session).await?.now);
    let mut guard = Guard::load(session, inbox).await?;
    let attached = guard.table.attached_days();
    guard.change(session, |state| state.know(&attached)).await?;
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

/// The same as a script for a person. It stops if the state has changed since it was printed.
pub(crate) fn open_by_hand(inbox: &Inbox, days: OpenDays, partitions: &[Target]) -> Option<Script> {
    let mut guard = Guard::new(inbox, inbox.guard.clone()?);
    let check = |state: &GuardState| {
        sql!(
            sql_file!("guard/check_guard"),
            guard = inbox.object_names().guard().quoted() + "()",
            state = marker::encode(state),
            inbox = inbox.name().quoted(),
            partitions = Vec::from_iter(partitions.iter().map(|day| day.partition.quoted())),
            run_lock = RUN_LOCK,
        )
    };
    let mut attached = inbox.table.attached_days();
    attached.extend(partitions.iter().flat_map(|day| day.range.days()));
    let know = [
        vec![check(&guard.state)],
        guard.save(guard.state.clone().know(&attached)),
    ];
    let oid = sql!("{name}::regclass", name = inbox.name().quoted());
    let wait = sql!(
        sql_file!("guard/wait_for_users"),
        users = sql!(sql_file!("catalog/writers"), inbox = oid)
    );
    let open = [vec![check(&guard.state), wait], guard.open(days)];
    let parts = [know.concat(), open.concat()].map(Part::Transaction);
    Some(Script::new(guard.role(), parts.into()))
}

impl Guard {
    fn open(&mut self, days: OpenDays) -> Vec<Sql> {
        let invalidate = sql!(
            "alter table only {inbox} alter inbox_day set statistics -1",
            inbox = self.table.name
        );
        let save = self.save(self.state.clone().with_open(days));
        [vec![invalidate], save, vec![self.raise_latest_day()]].concat()
    }
}
