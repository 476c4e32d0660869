//! Step: reinstalls the guard trigger, because it is damaged.
//!
//! Inserts wait for up to 100 ms if a trigger, the default or the sequence must be changed.

use crate::service::{
    error::Result,
    inbox::{Day, GuardState},
    inspect::{GuardDefect, Inbox},
    postgres::{
        History, Kind, Role, Script, Session, Sql, WaitsFor, catalog,
        ddl::{lock_limits, schemas},
        guard::{self, Guard},
        sql,
    },
};

pub(crate) const KIND: Kind = Kind {
    retries: 10,
    waits_for: WaitsFor::Users,
    reads_whole_days: false,
    history: History::Repair,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    schemas::restore(session, inbox).await?;
    let today = catalog::today(session).await?;
    session.execute(&guard_repair_script(inbox, today)).await
}

/// Replaces a damaged guard in one transaction. The new guard searches all partitions
/// until it has a filter. The inbox is locked only if a trigger, default or sequence must change.
pub(crate) fn guard_repair_script(inbox: &Inbox, today: Day) -> Script {
    let attached = inbox.parent.attached_days();
    let mut state = inbox.guard.clone().unwrap_or_else(|| {
        let day = attached.range(today..).next().or(attached.last());
        GuardState::new(fastrand::i64(0..), day.copied().unwrap_or(today))
    });
    state.filter = None;
    state.accept_days(&attached);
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
        locked.push(restore_sequence(&guard));
    }
    if has(GuardDefect::Triggers) {
        locked.push(guard::triggers(inbox));
    }

    let mut statements = guard.create();
    if must_stop_readers {
        statements.push(lock_limits::yield_to_dump(table, table));
        statements.extend(lock_limits::lock_briefly(table, "access exclusive"));
    } else if !locked.is_empty() {
        statements.extend(lock_limits::lock_briefly(table, "share row exclusive"));
    }
    Script::transaction(
        Role::owner(&inbox.parent.owner),
        [statements, locked].concat(),
    )
}

/// Restores the definition of the guard's sequence. The next filter build restores its value.
fn restore_sequence(guard: &Guard) -> Sql {
    let sequence = guard.names.sequence();
    let facts = guard.parent.guard_relation(&sequence);
    // PostgreSQL 14 has no unlogged sequences, and no `set logged` for them.
    if facts.is_some_and(|facts| facts.is_unlogged) {
        sql!("alter sequence {sequence} set logged", sequence)
    } else {
        sql!(
            "alter sequence {sequence} as bigint increment 1 no minvalue no maxvalue \
             start 1 restart",
            sequence
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{inbox::Policy, inspect::Defect};

    #[test]
    fn a_repair_lets_inserts_wait_for_one_short_lock_or_for_none() {
        let today = "2027-03-01".parse().unwrap();
        for (damage, mode) in [
            (GuardDefect::Triggers, Some("share row exclusive")),
            (GuardDefect::Default, Some("access exclusive")),
            (GuardDefect::Filter, None),
        ] {
            let mut inbox = Inbox::example("inbox", Policy::default(), [today]);
            inbox.defects.push(Defect::Guard(damage));
            let statements = guard_repair_script(&inbox, today).statements();
            let statements = Vec::from_iter(statements.iter().map(Sql::to_string));
            // Find the first statement that blocks inserts, and the statement before it.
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
