//! Installs the guard of an inbox, or brings it up to date. `init` and `adopt` share this.

use super::Guard;
use crate::{
    inbox::{Day, Defect, GuardState, Inbox, MARKER, QualifiedName},
    postgres::{
        DbError, Script, Session, Sql, key, privileges, script::SHORT_LOCK_TIMEOUT, sql, sql_file,
    },
};

/// The default of `inbox_day` until there is a guard. It is a function from the start, because an
/// ORM would cache a literal.
pub(crate) fn create_day_function(inbox: &Inbox, day: Day) -> Sql {
    sql!(
        "create or replace function {function}() returns date language sql stable return {day};
grant execute on function {function}() to public",
        function = inbox.object_names().day_function(),
        day,
    )
}

/// Creates a guard whose only open day is `day`, without its triggers. It needs no table.
pub(crate) fn create(inbox: &Inbox, day: Day) -> Vec<Sql> {
    Guard::new(inbox, GuardState::new(fastrand::i64(0..), day)).create()
}

pub(crate) fn triggers(inbox: &Inbox) -> Sql {
    let names = inbox.object_names();
    sql!(
        sql_file!("templates/triggers"),
        inbox = inbox.name(),
        guard = names.guard(),
        keep_key = names.keep_key(),
        key = inbox.key.names(),
        old_key = key::fields(&inbox.key, "old"),
        new_key = key::fields(&inbox.key, "new"),
    )
}

/// The script that updates a working guard, or replaces any other by one that searches everywhere.
pub(crate) fn reinstall(inbox: &Inbox, today: Day) -> Script {
    let attached = inbox.table.attached_days();
    let state = inbox.guard.clone().unwrap_or_else(|| {
        let day = attached.range(today..).next().or(attached.last());
        GuardState::new(fastrand::i64(0..), day.copied().unwrap_or(today))
    });
    let mut guard = Guard::new(inbox, state.clone());
    if !inbox.defects.contains(&Defect::MissingGuard) {
        return Script::transaction(guard.role(), guard.save(state));
    }
    guard.state = state.search_everywhere().know(&attached);
    let mut statements = guard.create();
    if !inbox.table.has_day_default() {
        statements.push(sql!(
            "alter table only {inbox} alter inbox_day set default {function}()",
            inbox = inbox.name(),
            function = guard.names.day_function(),
        ));
    }
    statements.push(triggers(inbox));
    Script {
        lock_timeout: SHORT_LOCK_TIMEOUT,
        ..Script::transaction(guard.role(), statements)
    }
}

pub(crate) async fn follow_rename(
    session: &mut Session,
    inbox: &QualifiedName,
) -> Result<(), DbError> {
    let mut guard = Guard::load(session, inbox).await?;
    session
        .execute(&Script::transaction(
            guard.role(),
            guard.save(guard.state.clone()),
        ))
        .await
}

impl Guard {
    fn create(&mut self) -> Vec<Sql> {
        let privileges = vec![
            privileges::close_function(&self.names.guard(), ""),
            sql!(
                "grant execute on function {day}() to public",
                day = self.names.day_function()
            ),
        ];
        [
            self.create_sequence(),
            self.save(self.state.clone()),
            privileges,
        ]
        .concat()
    }

    pub(super) fn create_sequence(&self) -> Vec<Sql> {
        let sequence = self.names.sequence();
        let comment = format!("{MARKER}: the latest day with messages");
        let create = vec![
            sql!("create sequence if not exists {sequence}", sequence),
            sql!(
                "comment on sequence {sequence} is {comment}",
                sequence,
                comment
            ),
        ];
        [create, privileges::restrict(&self.table, vec![&sequence])].concat()
    }
}
