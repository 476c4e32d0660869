//! Installs, upgrades and repairs the guard of an inbox. `init`, `adopt` and runs share this.

use super::functions::Guard;
use crate::{
    inbox::{Day, GuardState, MARKER, marker},
    inspect::{GuardDefect, Inbox, KEEP_KEY},
    postgres::{
        Script, Sql,
        ddl::{grants, lock_limits},
        key_sql, sql, sql_file,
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
        sql_file!("guard/triggers"),
        inbox = inbox.name(),
        guard = names.guard(),
        keep_key = names.keep_key(),
        key = inbox.key.names(),
        old_key = key_sql::fields(&inbox.key, "old"),
        new_key = key_sql::fields(&inbox.key, "new"),
    )
}

/// Replaces a damaged or older guard by one that searches everywhere, in one transaction. It locks
/// the inbox only for the parts that need it.
pub(crate) fn repair(inbox: &Inbox, today: Day) -> Script {
    let attached = inbox.parent.attached_days();
    let state = inbox.guard.clone().unwrap_or_else(|| {
        let day = attached.range(today..).next().or(attached.last());
        GuardState::new(fastrand::i64(0..), day.copied().unwrap_or(today))
    });
    let state = GuardState {
        version: marker::VERSION,
        ..state.search_everywhere().accept_days(&attached)
    };
    let mut guard = Guard::new(inbox, state);
    let table = inbox.name();
    let has = |damage| inbox.guard_defects().any(|found| *found == damage);

    let stray = inbox.parent.stray_triggers();
    let mut locked = Vec::from_iter(
        stray.map(|stray| sql!("drop trigger {name} on {table}", name = stray.name, table)),
    );
    if has(GuardDefect::Default) {
        locked.push(sql!(
            "alter table only {table} alter inbox_day set default {function}()",
            table,
            function = guard.names.day_function(),
        ));
    }
    let must_stop_readers = !locked.is_empty();
    if has(GuardDefect::Sequence) {
        locked.push(guard.restore_sequence());
    }
    // An older guard has other locks for the same keys. With the table locked, nobody holds one.
    if has(GuardDefect::Triggers) || has(GuardDefect::Outdated) {
        locked.push(triggers(inbox));
    }

    let mut statements = guard.create();
    if must_stop_readers {
        statements.push(lock_limits::yield_to_dump(table, table));
        statements.extend(lock_limits::lock_briefly(table, "access exclusive"));
    } else if !locked.is_empty() {
        statements.extend(lock_limits::lock_briefly(table, "share row exclusive"));
    }
    Script::transaction(guard.role(), [statements, locked].concat())
}

impl Guard {
    fn create(&mut self) -> Vec<Sql> {
        let [guard, day, keep_key, ..] = self.names.functions();
        let mut statements = [self.create_sequence(), self.save(self.state.clone())].concat();
        statements.extend([
            sql!(KEEP_KEY, function = keep_key),
            grants::revoke_all_on_function(&guard, ""),
            grants::revoke_all_on_function(&keep_key, ""),
            sql!("grant execute on function {day}() to public", day),
        ]);
        let revoked = self
            .parent
            .functions()
            .filter(|found| !found.owner_may_execute);
        statements.extend(revoked.map(|found| {
            sql!(
                "grant execute on function {name}() to {owner}",
                name = found.name,
                owner = found.owner
            )
        }));
        statements
    }

    /// The next closing gives the sequence its value again.
    fn restore_sequence(&self) -> Sql {
        let sequence = self.names.sequence();
        let facts = self
            .parent
            .guard_relations()
            .find(|found| found.name == sequence);
        // PostgreSQL 14 has no unlogged sequences, and no `set logged` for them.
        let template = if facts.is_some_and(|facts| facts.is_unlogged) {
            "alter sequence {sequence} set logged"
        } else {
            "alter sequence {sequence} as bigint increment 1 no minvalue no maxvalue \
             start 1 restart"
        };
        sql!(template, sequence)
    }

    fn create_sequence(&self) -> Vec<Sql> {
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
        [create, grants::restrict(&self.parent, vec![&sequence])].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{inbox::Policy, inspect::Defect};

    #[test]
    fn a_repair_lets_inserts_wait_for_one_short_lock_or_for_none() {
        let today = "2027-03-01".parse().unwrap();
        for (damage, mode) in [
            (GuardDefect::Triggers, Some("share row exclusive")),
            (GuardDefect::Outdated, Some("share row exclusive")),
            (GuardDefect::Default, Some("access exclusive")),
            (GuardDefect::Filter, None),
        ] {
            let mut inbox = Inbox::example("inbox", Policy::default(), [today]);
            inbox.defects.push(Defect::Guard(damage));
            let statements = repair(&inbox, today).statements();
            let statements = Vec::from_iter(statements.iter().map(Sql::to_string));
            // The first statement behind which inserts queue, and the one before it.
            let first = statements.windows(2).find(|pair| {
                let starts = [
                    "lock table",
                    "alter table",
                    "alter sequence",
                    "drop trigger",
                ];
                let is_blocking = starts.iter().any(|start| pair[1].starts_with(start));
                (is_blocking || pair[1].contains("replace trigger"))
                    && !pair[1].contains("share update exclusive")
            });
            let expected = mode.map(|mode| {
                let lock = format!(r#"lock table "public"."inbox" in {mode} mode"#);
                vec!["set local statement_timeout = 80".into(), lock]
            });
            assert_eq!(first, expected.as_deref());
        }
    }
}
