//! The guard in the database. [`GuardState`] has its transitions, and `sql/templates/guard.sql`
//! its function. State and function always change in one transaction.

mod closing;
mod filter;
mod install;
mod writers;

use chrono::{DateTime, Utc};

pub(crate) use self::{
    closing::{close_before, reopen},
    install::{follow_rename, install},
};
use super::{DbError, Role, Script, Session, Sql, catalog, sql, sql_file};
use crate::inbox::{Defect, GuardState, QualifiedName, Table, marker};

pub(crate) struct Guard {
    table: Table,
    /// The start of the names of its objects. It stays when the inbox is renamed.
    prefix: QualifiedName,
    state: GuardState,
}

impl Guard {
    /// Reads the guard as it is now. Earlier steps of a run may have changed it.
    async fn load(session: &mut Session, inbox: &QualifiedName) -> Result<Self, DbError> {
        let table = catalog::table(session, inbox).await?;
        match (prefix(&table), GuardState::of(&table)) {
            (Some(prefix), Some(state)) => Ok(Self {
                table,
                prefix,
                state,
            }),
            _ => Err(DbError::refused(
                Defect::MissingGuard.to_string(),
                "Run `inboxd init`",
            )),
        }
    }

    fn function(&self) -> QualifiedName {
        self.prefix.with_suffix("guard")
    }

    /// The sequence with the latest day that any transaction has inserted into.
    fn sequence(&self) -> QualifiedName {
        self.prefix.with_suffix("latest")
    }

    fn filter(&self, number: u32) -> QualifiedName {
        self.prefix.with_suffix(&format!("filter_{number}"))
    }

    fn role(&self) -> Role {
        Role::owner(&self.table.owner)
    }

    /// Applies a transition, unless it changes nothing.
    async fn change(
        &mut self,
        session: &mut Session,
        transition: impl FnOnce(GuardState) -> GuardState,
    ) -> Result<(), DbError> {
        let state = transition(self.state.clone());
        if state == self.state {
            return Ok(());
        }
        session
            .execute(&Script::transaction(self.role(), self.save(state)))
            .await
    }

    /// The statements that install a state. Open transactions may go on with the older function.
    fn save(&mut self, state: GuardState) -> Vec<Sql> {
        self.state = GuardState {
            table: self.table.name.clone(),
            old_writers: None,
            ..state
        };
        let GuardState {
            seed,
            first_open,
            fast_until,
            filter,
            ..
        } = &self.state;
        let function = sql!(
            sql_file!("templates/guard"),
            guard = self.function(),
            inbox = self.table.name,
            latest = self.sequence().quoted(),
            filter = self.filter(filter.number),
            last_bucket = filter.buckets - 1,
            filter_until = filter.until,
            fast_day = filter.until.instant().map(day_number),
            seed,
            first_open,
            fast_until,
        );
        vec![function, self.comment()]
    }

    fn comment(&self) -> Sql {
        sql!(
            "comment on function {guard}() is {state}",
            guard = self.function(),
            state = marker::encode(&self.state)
        )
    }
}

fn prefix(table: &Table) -> Option<QualifiedName> {
    let function = &table.guard.as_ref()?.function;
    Some(function.sibling(function.name.strip_suffix("_guard")?))
}

/// The value of the sequence for an instant.
fn day_number(instant: DateTime<Utc>) -> i64 {
    (instant - DateTime::UNIX_EPOCH).num_days()
}
