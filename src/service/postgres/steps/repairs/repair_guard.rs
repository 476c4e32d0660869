//! Step: reinstalls the guard trigger, because it is damaged.
//!
//! Inserts wait for up to 100 ms if a trigger, the default or the sequence must be changed.

use crate::service::{
    error::Result,
    inbox::{Day, GuardDefect, GuardState, Inbox},
    postgres::{
        History, Properties, Role, Script, Session, Sql, WaitsFor, catalog,
        ddl::{
            lock_limits::{self, LockMode},
            schemas,
        },
        guard::{self, Guard, filter},
        sql,
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 10,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Repair,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    schemas::restore_if_dropped(session, inbox).await?;
    let today = catalog::today(session).await?;
    session.execute(&repair_guard_sql(inbox, today)).await
}

/// Fails if a repair would discard an intact filter, and could not build a new one.
pub(crate) async fn require_room_for_filter(session: &mut Session, inbox: &Inbox) -> Result<()> {
    // Without a filter, or with a damaged guard, the repair has no intact filter to lose.
    if inbox.filter().is_none() || inbox.guard_defects().next().is_some() {
        return Ok(());
    }

    let result = filter::try_rebuild(&mut session.yielding_to_migrations(), inbox).await;
    result.map_err(|error| {
        error
            .context("a trial build of the new duplicate filter failed")
            .with_hint(
                "Nothing was changed, and the old filter stays in use. Fix the cause, for example \
                 by raising temp_file_limit for inboxd's role, and then repeat the repair",
            )
    })
}

/// Replaces a damaged guard in one transaction. The new guard searches all partitions
/// until it has a filter. The inbox is locked only if a trigger, default or sequence must change.
pub(crate) fn repair_guard_sql(inbox: &Inbox, today: Day) -> Script {
    let table = inbox.name();
    let mut guard = Guard::new(inbox, repaired_state(inbox, today));
    let mut statements = guard::create_objects_sql(&mut guard);

    if let Some(mode) = lock_mode(inbox) {
        if mode == LockMode::AccessExclusive {
            statements.push(lock_limits::yield_to_dump_sql(table, table));
        }
        statements.extend(lock_limits::lock_briefly_sql(inbox, table, mode));
    }
    statements.extend(repairs_blocking_readers_sql(inbox));
    statements.extend(repairs_blocking_writers_sql(inbox));
    // Only these defects make a count due. Otherwise a table that was attached since the
    // observation must stay unrecorded, so that the next observation finds it.
    if inbox.guard_defects().any(GuardDefect::can_double_messages) {
        statements.push(guard::attachments::record_all_sql(inbox));
    }

    Script::transaction(Role::owner(&inbox.parent.owner), statements)
}

/// The lock on the inbox that the repair needs, if any.
pub(crate) fn lock_mode(inbox: &Inbox) -> Option<LockMode> {
    if !repairs_blocking_readers_sql(inbox).is_empty() {
        Some(LockMode::AccessExclusive)
    } else if !repairs_blocking_writers_sql(inbox).is_empty() {
        Some(LockMode::ShareRowExclusive)
    } else {
        None
    }
}

/// Returns the guard's state without its filter, or a new state if the old one is lost.
fn repaired_state(inbox: &Inbox, today: Day) -> GuardState {
    let attached = inbox.parent.attached_days();
    let mut state = match &inbox.guard {
        Some(state) => state.clone(),
        None => {
            // Open the first attached day from today on, or else the newest past one.
            let nearest_day = attached.range(today..).next().or(attached.last());
            let seed = fastrand::i64(0..);
            GuardState::new(seed, nearest_day.copied().unwrap_or(today))
        }
    };

    state.filter = None;
    state.accept_days(&attached);
    state
}

/// Returns the repairs that need an `access exclusive` lock on the inbox.
fn repairs_blocking_readers_sql(inbox: &Inbox) -> Vec<Sql> {
    let table = inbox.name();
    let mut statements = Vec::new();
    for trigger in inbox.parent.renamed_triggers() {
        statements.push(sql!(
            "drop trigger {name} on {table}",
            name = trigger.name,
            table
        ));
    }
    if has_defect(inbox, &GuardDefect::Default) {
        statements.push(sql!(
            "alter table only {table} alter inbox_day set default {function}()",
            table,
            function = inbox.object_names().day_function(),
        ));
    }
    statements
}

/// Returns the repairs that need a `share row exclusive` lock on the inbox.
fn repairs_blocking_writers_sql(inbox: &Inbox) -> Vec<Sql> {
    let mut statements = Vec::new();
    if has_defect(inbox, &GuardDefect::Sequence) {
        statements.push(restore_sequence_sql(inbox));
    }
    if has_defect(inbox, &GuardDefect::Triggers) {
        statements.push(guard::triggers_sql(inbox));
    }
    statements
}

fn has_defect(inbox: &Inbox, defect: &GuardDefect) -> bool {
    inbox.guard_defects().any(|found| found == defect)
}

/// Restores the definition of the guard's sequence. The next filter build restores its value.
fn restore_sequence_sql(inbox: &Inbox) -> Sql {
    let sequence = inbox.object_names().sequence();
    let facts = inbox.parent.guard_relation(&sequence);

    // `set logged` is not always sent, because PostgreSQL 14 does not have it for sequences.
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
    use crate::service::inbox::{Defect, Policy};

    /// Whether a statement takes a lock that makes inserts wait.
    fn blocks_inserts(statement: &str) -> bool {
        let starts = [
            "lock table",
            "alter table",
            "alter sequence",
            "drop trigger",
        ];
        let takes_lock = starts.iter().any(|start| statement.starts_with(start))
            || statement.contains("replace trigger");
        takes_lock && !statement.contains("share update exclusive")
    }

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
            let statements = repair_guard_sql(&inbox, today).statements();
            let statements: Vec<String> = statements.iter().map(Sql::to_string).collect();

            // Find the first statement that blocks inserts, and the statement before it.
            let first = statements.windows(2).find(|pair| blocks_inserts(&pair[1]));
            let expected = mode.map(|mode| {
                let lock = format!(r#"lock table "public"."inbox" in {mode} mode"#);
                vec!["set local statement_timeout = 80".into(), lock]
            });
            assert_eq!(first, expected.as_deref());
        }
    }
}
