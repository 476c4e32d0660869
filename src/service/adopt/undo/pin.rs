//! The first step of an undo: chooses the partition that becomes the ordinary table, and pins the
//! inbox to it.

use std::time::Duration;

use super::{
    description::{Difference, Treatment},
    expected::Expected,
    keys::{self, KeyChanges},
};
use crate::service::{
    adopt::step::AdoptionStep,
    error::Result,
    inbox::{Day, GuardState, Inbox, Partition, QualifiedName, Relation, Stage},
    postgres::{Role, Session, Sql, catalog, guard::Guard, scan_limit, sql},
};

/// A partition that could become the ordinary table.
pub(super) struct Target<'a> {
    pub(super) partition: &'a Relation,
    pub(super) expected: Expected,
    pub(super) key_changes: KeyChanges,
    /// Whether it only stands for a partition that a run must create first.
    is_stand_in: bool,
}

impl<'a> Target<'a> {
    /// A partition that keeps its keys, because it may have rows.
    async fn with_present_keys(
        session: &mut Session,
        inbox: &Inbox,
        partition: &'a Relation,
    ) -> Result<Self> {
        let expected = Expected::read(session, &inbox.parent, partition).await?;
        Ok(Self {
            partition,
            expected,
            key_changes: KeyChanges::default(),
            is_stand_in: false,
        })
    }

    /// A partition that gets the keys of the adopted table.
    async fn with_original_keys(
        session: &mut Session,
        inbox: &Inbox,
        partition: &'a Relation,
    ) -> Result<Self> {
        let mut target = Self::with_present_keys(session, inbox, partition).await?;
        target.key_changes = KeyChanges::plan(&target.expected, partition, &inbox.key);
        Ok(target)
    }

    /// The differences that the last step will find, as far as the partition shows them already.
    pub(super) fn known_differences(&self) -> Vec<Difference> {
        let table = &self.expected.table;
        let partition = self.key_changes.preview(&self.expected);
        let partition = partition.with_index_names(&keys::plan_renames(table, &partition));

        let mut differences = table.differences(&partition);
        // Leave out the differences that the last step removes itself.
        differences.retain(|difference| match difference.kind.treatment() {
            Treatment::Replaced => false,
            Treatment::Added => difference.is_addition(),
            Treatment::Kept => true,
        });
        differences
    }

    /// Whether `partition` is the one that stays. The rows of all others move, and those partitions
    /// are dropped. A stand-in keeps no partition, because the real target does not exist yet.
    pub(super) fn keeps(&self, partition: &QualifiedName) -> bool {
        !self.is_stand_in && self.partition.name == *partition
    }
}

/// The partition that takes all new rows during an undo.
pub(super) struct Pin<'a> {
    day: Day,
    target: Target<'a>,
    state: &'a GuardState,
}

impl<'a> Pin<'a> {
    /// Chooses the partition to pin. Returns `None` if a run must repair the guard or create a
    /// partition first.
    pub(super) async fn choose(session: &mut Session, inbox: &'a Inbox) -> Result<Option<Self>> {
        if inbox.guard_defects().next().is_some() {
            return Ok(None);
        }
        Self::choose_despite_defects(session, inbox).await
    }

    /// Chooses the first of these partitions that exists. `None` if none does.
    ///
    /// 1. The partition that is pinned already.
    /// 2. The adopted table, as long as it has not expired, because it has all its original parts.
    /// 3. The partition that takes the rows now, unless it needs other keys.
    /// 4. The next empty partition, because keys can be built there without a wait.
    async fn choose_despite_defects(
        session: &mut Session,
        inbox: &'a Inbox,
    ) -> Result<Option<Self>> {
        let Some(state) = &inbox.guard else {
            return Ok(None);
        };
        let fixed_day = if state.is_pinned {
            Some(state.open.first_open)
        } else {
            last_day_of_adopted_table(inbox)
        };
        if let Some(day) = fixed_day {
            let Some(partition) = partition_of(inbox, day) else {
                return Ok(None);
            };
            let target = Target::with_present_keys(session, inbox, partition).await?;
            return Ok(Some(Self { day, target, state }));
        }

        Self::choose_among_open_partitions(session, inbox, state).await
    }

    /// Chooses the current partition if it has the right keys, or else the first later open
    /// partition that is empty. `None` if there is no such partition.
    async fn choose_among_open_partitions(
        session: &mut Session,
        inbox: &'a Inbox,
        state: &'a GuardState,
    ) -> Result<Option<Self>> {
        let current = state.open.current(catalog::today(session).await?);
        for &day in inbox.parent.attached_days().range(current..) {
            let Some(partition) = partition_of(inbox, day) else {
                continue;
            };
            if day > state.open.last_day {
                break;
            }
            let target = Target::with_original_keys(session, inbox, partition).await?;
            let fits = if day == current {
                target.key_changes.is_empty()
            } else {
                !has_rows(session, inbox, &partition.name).await?
            };
            if fits {
                return Ok(Some(Self { day, target, state }));
            }
        }
        Ok(None)
    }

    /// The step that pins the inbox. Its lock ensures that no insert into another partition is
    /// under way.
    pub(super) fn step(&self, inbox: &Inbox, lock_timeout: Duration, event: Sql) -> AdoptionStep {
        let mut guard = Guard::new(inbox, self.state.clone());
        guard.state.pin(self.day, &inbox.parent.attached_days());
        let mut before = guard.save_sql();
        before.push(event);

        let target = &self.target;
        let partition = &target.partition.name;
        let locked = if target.key_changes.is_empty() {
            // The lock alone is needed, and `null` is the empty statement of PL/pgSQL.
            sql!("null")
        } else {
            target
                .key_changes
                .apply_sql(&target.expected, partition, &inbox.key)
        };
        let title = format!("send all new rows to {partition}");
        AdoptionStep::exclusive(title, &inbox.parent, lock_timeout, before, vec![locked])
    }
}

/// The target as far as it can be known before the undo begins. A partition that a run must create
/// first will look like the newest one. `None` if the inbox has no partition.
pub(super) async fn likely_target<'a>(
    session: &mut Session,
    inbox: &'a Inbox,
) -> Result<Option<Target<'a>>> {
    if let Some(pin) = Pin::choose_despite_defects(session, inbox).await? {
        return Ok(Some(pin.target));
    }

    let partitions = inbox
        .parent
        .attached()
        .filter(|partition| !partition.is_partitioned);
    let Some(newest) = partitions.max_by_key(|partition| partition.range()) else {
        return Ok(None);
    };
    let mut target = Target::with_original_keys(session, inbox, newest).await?;
    target.is_stand_in = true;
    Ok(Some(target))
}

/// Returns the last day of the adopted table. `None` if that table has expired, or has partitions
/// of its own.
fn last_day_of_adopted_table(inbox: &Inbox) -> Option<Day> {
    let mut partitions = inbox.parent.attached();
    let adopted =
        partitions.find(|partition| partition.is_adopted() && !partition.is_partitioned)?;
    adopted.range()?.day()
}

/// Returns the partition of a day. `None` if it is missing, or has partitions of its own.
fn partition_of(inbox: &Inbox, day: Day) -> Option<&Relation> {
    inbox.parent.attached().find(|partition| {
        let range = partition.range();
        !partition.is_partitioned && range.is_some_and(|range| range.contains(day.start()))
    })
}

/// Whether a partition has a row. An emptied partition is read to its end.
pub(super) async fn has_rows(
    session: &mut Session,
    inbox: &Inbox,
    partition: &QualifiedName,
) -> Result<bool> {
    let query = sql!(
        "select to_json(exists (select from {partition}))",
        partition
    );
    let role = Role::owner(&inbox.parent.owner);
    let limit = scan_limit::of_inbox(session, inbox).await?;
    session.fetch_json(&role, query, limit).await
}

/// The partitions of a pinned inbox that must still be emptied or dropped, the oldest first. One
/// whose detach is pending comes before them, because PostgreSQL allows only one such detach.
pub(super) fn other_partitions(inbox: &Inbox) -> Vec<&Partition> {
    let Some(state) = &inbox.guard else {
        return Vec::new();
    };
    let pinned = state.open.first_open.start();

    let mut partitions: Vec<&Partition> = inbox
        .partitions
        .iter()
        .filter(|partition| partition.stage == Stage::Attached || partition.is_removing())
        .filter(|partition| !partition.range.contains(pinned))
        .collect();
    partitions.sort_by_key(|partition| partition.stage == Stage::Attached);
    partitions
}
