//! Installs the guard of an inbox, or brings it up to date.

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{Guard, day_number, prefix};
use crate::{
    inbox::{GuardState, MARKER, QualifiedName, Table},
    postgres::{
        DbError, Script, Session, Sql, privileges, script::SHORT_LOCK_TIMEOUT, sql, sql_file,
    },
};

/// The names that a guard may have: `inbox_guard`, `inbox_2_guard` and so on.
const MAX_NAMES: u32 = 20;

/// The script that updates a working guard, or replaces any other by one that searches all days.
pub(crate) async fn install(
    session: &mut Session,
    table: &Table,
    is_working: bool,
) -> Result<Script, DbError> {
    if is_working {
        let mut guard = Guard::load(session, &table.name).await?;
        let needed = [guard.sequence(), guard.filter(guard.state.filter.number)];
        if needed
            .iter()
            .all(|name| table.our_relations().any(|found| found.name == *name))
        {
            return Ok(Script::transaction(
                guard.role(),
                guard.save(guard.state.clone()),
            ));
        }
    }
    let mut guard = Guard::new(session, table).await?;
    // The table may have rows of days to come.
    let latest = sql!(
        "select max(processed_at) from {inbox}
         where processed_at >= date_trunc('day', now()) + interval '1 day' and message_id <> {own}",
        inbox = table.name,
        own = Uuid::max(),
    );
    let latest = session.fetch_value(&guard.role(), latest).await?;
    let mut statements = guard.create(latest);
    statements.push(guard.trigger());
    let script = Script::transaction(guard.role(), statements);
    Ok(Script {
        lock_timeout: SHORT_LOCK_TIMEOUT,
        ..script
    })
}

pub(crate) async fn follow_rename(
    session: &mut Session,
    inbox: &QualifiedName,
) -> Result<(), DbError> {
    let mut guard = Guard::load(session, inbox).await?;
    guard
        .change(session, |state| GuardState {
            table: inbox.clone(),
            ..state
        })
        .await
}

impl Guard {
    /// Chooses the names and the seed of a new guard.
    pub(crate) async fn new(session: &mut Session, table: &Table) -> Result<Self, DbError> {
        let mut prefixes = Vec::from_iter(prefix(table));
        prefixes.push(table.name.clone());
        prefixes.extend((2..=MAX_NAMES).map(|number| table.name.with_suffix(&number.to_string())));
        for prefix in prefixes {
            let state = GuardState::new(table.name.clone(), fastrand::i64(0..), 0);
            let mut guard = Self {
                table: table.clone(),
                prefix,
                state,
            };
            let is_free = sql!(
                sql_file!("catalog/guard_name_is_free"),
                function = guard.function().quoted(),
                sequence = guard.sequence().quoted(),
                inbox = table.name.quoted(),
            );
            if session.fetch_value(&guard.role(), is_free).await? {
                guard.state.filter.number = guard.free_filter_number(session).await?;
                return Ok(guard);
            }
        }
        let function = table.name.with_suffix("guard");
        Err(DbError::refused(
            "all names for the guard are taken",
            format!("Rename {function}"),
        ))
    }

    /// Creates everything but the trigger. The guard searches the days up to `latest`.
    pub(crate) fn create(&mut self, latest: Option<DateTime<Utc>>) -> Vec<Sql> {
        let sequence = self.sequence();
        let comment = format!("{MARKER}: the latest day with messages");
        let create_sequence = vec![
            sql!("create sequence if not exists {sequence}", sequence),
            sql!(
                "comment on sequence {sequence} is {comment}",
                sequence,
                comment
            ),
            sql!(
                "select setval({name}, {day}) where {day} > coalesce(pg_sequence_last_value({name}), 0)",
                name = sequence.quoted(),
                day = latest.map(day_number),
            ),
        ];
        [
            create_sequence,
            self.create_filter(self.state.filter.number),
            self.save(self.state.clone()),
            privileges::restrict(&self.table, vec![&sequence], vec![&self.function()]),
        ]
        .concat()
    }

    /// Creates or enables the trigger. Its lock waits for all writers, so none keeps an old guard.
    pub(crate) fn trigger(&self) -> Sql {
        sql!(
            "create or replace trigger inboxd_guard before insert on {inbox}
  for each row execute function {guard}()",
            inbox = self.table.name,
            guard = self.function(),
        )
    }
}
