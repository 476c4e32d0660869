//! The first step of an undo: chooses the day that becomes the ordinary table, and pins the inbox
//! to it.

use std::time::Duration;

use serde_json::Value;

use super::give_back::Ending;
use crate::service::{
    adopt::step::AdoptionStep,
    error::Result,
    inbox::{Day, GuardState, Partition, Stage},
    inspect::{Inbox, Relation},
    postgres::{Role, Session, Sql, catalog, guard::Guard, sql, sql_file},
};

/// The hint for an error that leaves the inbox pinned.
pub(super) const RESUME: &str = "The inbox still works. Remove the cause and run the undo again, \
                                 or end it with --undo --cancel";

/// The day that takes all rows, and becomes the ordinary table.
pub(super) struct TargetDay<'a> {
    pub(super) partition: &'a Relation,
    day: Day,
    state: &'a GuardState,
    /// The stored description of the original table, if the day must get its keys.
    original: Option<Value>,
}

impl<'a> TargetDay<'a> {
    /// `None` if the day has no partition, or one that has partitions of its own.
    fn new(inbox: &'a Inbox, day: Day) -> Option<Self> {
        let partition = inbox.parent.attached().find(|partition| {
            let range = partition.range();
            !partition.is_partitioned && range.is_some_and(|range| range.contains(day.start()))
        })?;
        Some(Self {
            partition,
            day,
            state: inbox.guard.as_ref()?,
            original: None,
        })
    }

    /// The last day of the adopted table. `None` if that table has expired, or is partitioned.
    fn adopted(inbox: &'a Inbox) -> Option<Self> {
        let adopted = inbox.parent.attached().find(|day| day.is_adopted())?;
        Self::new(inbox, adopted.range()?.day()?)
    }

    /// Whether an undo that was cancelled has left the original keys on this day.
    fn has_original_keys(&self) -> bool {
        let prefix = key_prefix(self.partition);
        let keys = &self.partition.unique_indexes;
        keys.iter().any(|key| key.name.name.starts_with(&prefix))
    }

    /// The step that pins the inbox. Its lock ensures that no insert into another day is under way.
    pub(super) fn pin(&self, inbox: &Inbox, lock_timeout: Duration, event: Sql) -> AdoptionStep {
        let mut guard = Guard::new(inbox, self.state.clone());
        guard.state.pin(self.day, &inbox.parent.attached_days());
        let mut before = guard.save();
        before.push(event);

        let locked = match &self.original {
            Some(original) => self.restore_keys(inbox, original),
            None => sql!("null"),
        };
        let title = format!("send all new rows to {}", self.partition.name);
        AdoptionStep::exclusive(title, &inbox.parent, lock_timeout, before, vec![locked])
    }

    fn restore_keys(&self, inbox: &Inbox, original: &Value) -> Sql {
        let key = inbox.key.names();
        let key_names: Vec<&String> = key.iter().map(|name| &name.0).collect();
        sql!(
            sql_file!("adopt/restore_keys"),
            original = Sql::json(original),
            inbox = inbox.name().quoted(),
            day = self.partition.name.quoted(),
            day_table = self.partition.name,
            prefix = key_prefix(self.partition),
            key,
            key_names,
        )
    }
}

/// Chooses the day by these rules. `None` if a run must create one first.
///
/// 1. The day that is pinned already.
/// 2. The adopted table, as long as it has not expired, because it has all its original parts.
/// 3. The day that takes the rows now, unless it needs the keys of an original table.
/// 4. The next empty day, because keys can be built there without a wait.
pub(super) async fn choose_day<'a>(
    session: &mut Session,
    inbox: &'a Inbox,
) -> Result<Option<TargetDay<'a>>> {
    let Some(state) = &inbox.guard else {
        return Ok(None);
    };
    if state.is_pinned {
        return Ok(TargetDay::new(inbox, state.open.first_open));
    }
    if let Some(adopted) = TargetDay::adopted(inbox) {
        return Ok(Some(adopted));
    }

    let current = state.open.current(catalog::today(session).await?);
    let original = Ending::read(session, &inbox.parent).await?.original;
    if let Some(target) = TargetDay::new(inbox, current)
        && (original.is_none() || target.has_original_keys())
    {
        return Ok(Some(target));
    }

    let Some(empty) = first_empty_day(session, inbox, current, state.open.last_day).await? else {
        return Ok(None);
    };
    Ok(TargetDay::new(inbox, empty).map(|target| TargetDay { original, ..target }))
}

/// As [`choose_day`], and also `None` if a run must repair the guard first.
pub(super) async fn choose_day_if_sound<'a>(
    session: &mut Session,
    inbox: &'a Inbox,
) -> Result<Option<TargetDay<'a>>> {
    if inbox.guard_defects().next().is_some() {
        return Ok(None);
    }
    choose_day(session, inbox).await
}

async fn first_empty_day(
    session: &mut Session,
    inbox: &Inbox,
    after: Day,
    last: Day,
) -> Result<Option<Day>> {
    let query = sql!(
        "select min(day::date) from generate_series({after} + 1, {last}, '1 day') as day
         where not exists (select from {inbox} as stored where stored.inbox_day = day::date)",
        after,
        last,
        inbox = inbox.name(),
    );
    session
        .fetch_value(&Role::owner(&inbox.parent.owner), query)
        .await
}

/// The days of a pinned inbox that must still be emptied or dropped, the oldest first. One whose
/// detach is pending comes before them, because PostgreSQL allows only one such detach.
pub(super) fn other_days(inbox: &Inbox) -> Vec<&Partition> {
    let Some(state) = &inbox.guard else {
        return Vec::new();
    };
    let pinned = state.open.first_open.start();

    let mut days: Vec<&Partition> = inbox
        .partitions
        .iter()
        .filter(|day| day.stage == Stage::Attached || day.is_removing())
        .filter(|day| !day.range.contains(pinned))
        .collect();
    days.sort_by_key(|day| day.stage == Stage::Attached);
    days
}

/// The start of the names that the original keys have until the day becomes the ordinary table.
fn key_prefix(day: &Relation) -> String {
    // A name has at most 63 bytes, and the day is at its end.
    let name = &day.name.name;
    let start = name.ceil_char_boundary(name.len().saturating_sub(54));
    format!("{}_key_", &name[start..])
}
