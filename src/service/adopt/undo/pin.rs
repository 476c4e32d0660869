//! The first step of an undo: chooses the day that becomes the ordinary table, and pins the inbox
//! to it.

use std::time::Duration;

use serde_json::Value;

use crate::service::{
    adopt::{facts::Ending, step::AdoptionStep},
    error::Result,
    inbox::{Day, GuardState, Partition, Stage},
    inspect::{Inbox, Relation},
    postgres::{Role, Session, Sql, catalog, guard::Guard, sql, sql_file},
};

/// The hint for an error that leaves the inbox pinned.
pub(super) const RESUME: &str = "The inbox still works. Remove the cause and run the undo again, \
                                 or end it with --undo --cancel";

pub(super) struct TargetDay<'a> {
    pub(super) partition: &'a Relation,
    day: Day,
    state: GuardState,
    /// The stored description of the original table, if the day must get its keys.
    original: Option<Value>,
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
    let target = |day: Day, original: Option<Value>| {
        let mut tables = inbox.parent.attached().filter(|one| !one.is_partitioned);
        Some(TargetDay {
            partition: tables
                .find(|one| one.range().is_some_and(|range| range.contains(day.start())))?,
            day,
            state: state.clone(),
            original,
        })
    };
    if state.is_pinned {
        return Ok(target(state.open.first_open, None));
    }
    let adopted = inbox.parent.attached().find(|one| one.is_adopted());
    if let Some(found) = adopted.and_then(|one| target(one.range()?.day()?, None)) {
        return Ok(Some(found));
    }
    let current = state.open.current(catalog::today(session).await?);
    let original = Ending::read(session, &inbox.parent).await?.original;
    // An undo that was cancelled has left the original keys on its day.
    let has_keys = |found: &TargetDay| {
        let (prefix, mut keys) = (
            key_prefix(found.partition),
            found.partition.unique_indexes.iter(),
        );
        original.is_none() || keys.any(|index| index.name.name.starts_with(&prefix))
    };
    if let Some(found) = target(current, None).filter(has_keys) {
        return Ok(Some(found));
    }
    let query = sql!(
        "select min(day::date) from generate_series({current} + 1, {last}, '1 day') as day
         where not exists (select from {inbox} as stored where stored.inbox_day = day::date)",
        current,
        last = state.open.last_day,
        inbox = inbox.name(),
    );
    let empty: Option<Day> = session
        .fetch_value(&Role::owner(&inbox.parent.owner), query)
        .await?;
    Ok(empty.and_then(|day| target(day, original)))
}

/// The days of a pinned inbox that must still be emptied or dropped, the oldest first. One whose
/// detach is pending comes before them, because PostgreSQL allows only one such detach.
pub(super) fn other_days(inbox: &Inbox) -> impl Iterator<Item = &Partition> {
    let pinned = inbox
        .guard
        .as_ref()
        .map(|state| state.open.first_open.start());
    let is_other = |day: &&Partition| {
        (day.stage == Stage::Attached || day.is_removing())
            && pinned.is_some_and(|pinned| !day.range.contains(pinned))
    };
    let mut days = Vec::from_iter(inbox.partitions.iter().filter(is_other));
    days.sort_by_key(|day| day.stage == Stage::Attached);
    days.into_iter()
}

impl TargetDay<'_> {
    /// The step that pins the inbox. Its lock ensures that no insert into another day is under way.
    pub(super) fn pin(self, inbox: &Inbox, lock_timeout: Duration, event: Sql) -> AdoptionStep {
        let day = &self.partition.name;
        let restore_keys = self.original.map(|original| {
            sql!(
                sql_file!("adopt/restore_keys"),
                original = Sql::json(&original),
                inbox = inbox.name().quoted(),
                day = day.quoted(),
                day_table = day,
                prefix = key_prefix(self.partition),
                key = inbox.key.names(),
                key_names = Vec::from_iter(inbox.key.columns.iter().map(|column| &column.name.0)),
            )
        });
        let mut guard = Guard::new(inbox, self.state);
        guard.state.pin(self.day, &inbox.parent.attached_days());
        AdoptionStep::exclusive(
            format!("send all new rows to {day}"),
            &inbox.parent,
            lock_timeout,
            [guard.save(), vec![event]].concat(),
            vec![restore_keys.unwrap_or(sql!("null"))],
        )
    }
}

/// The start of the names that the original keys have until the day becomes the ordinary table.
fn key_prefix(day: &Relation) -> String {
    // A name has at most 63 bytes, and the day is at its end.
    let name = &day.name.name;
    format!(
        "{}_key_",
        &name[name.ceil_char_boundary(name.len().saturating_sub(54))..]
    )
}
