//! An inbox as the catalog and the control schema describe it, at one moment.

use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};

use super::{Day, Range, TableName};

/// Everything that the plan and the verdict may know about one inbox.
#[derive(Debug, Clone)]
pub(crate) struct InboxState {
    /// The inbox's table.
    pub(crate) table: TableName,
    /// The parent; `None` if there is no such table.
    pub(crate) parent: Option<Parent>,
    /// Attached partitions, and those that an earlier run saw, by their lower bound.
    pub(crate) partitions: Vec<Partition>,
    /// The days that the guard regards as closed, and those that its filter covers.
    pub(crate) guard: GuardState,
}

/// The table that consumers insert into.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Parent {
    /// The partition key as PostgreSQL prints it, such as `RANGE (processed_at)`; `None` if the table is not partitioned.
    pub(crate) partition_key: Option<String>,
    /// Its owner.
    pub(crate) owner: String,
    /// The statement that gives our role the right to create partitions; `None` if it has it.
    #[serde(default)]
    pub(crate) missing_grant: Option<String>,
    /// Calls of the guard since the statistics were reset; `None` if the server does not count them (`track_functions`).
    #[serde(default)]
    pub(crate) guard_calls: Option<i64>,
    /// Tables that foreign keys of the inbox reference: creating or dropping a partition locks them too.
    pub(crate) references: Vec<String>,
    /// Row triggers other than the guard that run before an insert and may drop a row.
    pub(crate) foreign_triggers: Vec<String>,
    /// When inserts begin to fail, unless the adoption of the table is complete. `None` if there is no adoption.
    pub(crate) adoption_deadline: Option<DateTime<Utc>>,
    /// Whether row-level security is forced on the owner, which hides messages from the guard.
    pub(crate) hides_rows: bool,
    /// Whether the guard's trigger exists and is enabled on the parent.
    pub(crate) guarded: bool,
    /// Whether Citus has distributed it over several nodes.
    pub(crate) distributed: bool,
}

/// What the guard's function knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct GuardState {
    /// Rows with an earlier `processed_at` are refused. `None` if no day is closed.
    pub(crate) first_open: Option<DateTime<Utc>>,
    /// The filter covers every earlier message. `None` if there is no filter.
    pub(crate) first_unfiltered: Option<DateTime<Utc>>,
}

impl GuardState {
    /// Whether the guard would miss messages in a partition that is attached with this range, because its filter covers it.
    pub(crate) fn hides(&self, range: Range) -> bool {
        let from = range.from.unwrap_or_default();
        self.first_unfiltered.is_some_and(|first| from < first)
    }
}

/// One partition of an inbox, or the memory of one.
#[derive(Debug, Clone)]
pub(crate) struct Partition {
    /// Its name with the schema, quoted as PostgreSQL does.
    pub(crate) table: String,
    /// Its name alone, without quotes.
    pub(crate) name: String,
    /// The time that it holds; `None` for a default partition.
    pub(crate) range: Option<Range>,
    /// Where the table is.
    pub(crate) place: Place,
    /// Whether it carries the comment that makes it ours. Identity is this marker, never the name.
    pub(crate) managed: bool,
    /// Estimated number of rows.
    pub(crate) rows: i64,
    /// Size on disk with its indexes, in bytes.
    pub(crate) bytes: i64,
    /// Rows inserted since the statistics were reset.
    pub(crate) inserted: i64,
    /// What keeps it from deduplicating, by name.
    pub(crate) defects: Defects,
    /// How long every run has found it expired; `None` while it is retained.
    pub(crate) expiry: Option<Expiry>,
    /// Whether it has partitions of its own, as an adopted table may.
    pub(crate) nested: bool,
    /// Whether it was attached when the guard's filter was built.
    pub(crate) filtered: bool,
    /// Whether a run has begun to remove it.
    pub(crate) removing: bool,
    /// Whether it vanished with its messages although no run removed it, and nobody has acknowledged that.
    pub(crate) lost: bool,
    /// Why an operator wants it kept; `None` if nobody does.
    pub(crate) hold: Option<String>,
}

/// Where a partition's table is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Place {
    /// It is a partition of the inbox.
    Attached,
    /// Its detach was interrupted and must be finalized.
    Pending,
    /// It is a table of its own.
    Detached,
    /// There is no such table.
    Gone,
}

/// Reasons why inserts into a partition may double or lose messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Defects {
    /// It has no valid unique index on `message_id` alone.
    pub(crate) no_key: bool,
    /// The guard's trigger is missing or disabled.
    pub(crate) no_guard: bool,
    /// Further unique indexes: `on conflict do nothing` skips new messages because of them.
    pub(crate) foreign_unique_indexes: Vec<String>,
}

/// How long a partition has been found expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// The time that counts towards the removal delay.
    pub(crate) lasted: TimeDelta,
    /// The last run that found it expired.
    pub(crate) seen: DateTime<Utc>,
}

impl Partition {
    /// An empty partition that inboxd has created.
    pub(crate) fn new(inbox: &TableName, name: &str, range: Range) -> Self {
        Self {
            table: inbox.sibling(name),
            name: name.to_owned(),
            range: Some(range),
            place: Place::Attached,
            managed: true,
            rows: 0,
            bytes: 0,
            inserted: 0,
            defects: Defects::default(),
            expiry: None,
            nested: false,
            filtered: true,
            removing: false,
            lost: false,
            hold: None,
        }
    }

    /// Whether rows can be routed to it.
    pub(crate) fn is_attached(&self) -> bool {
        self.place == Place::Attached
    }

    /// Its first day, or the last if it has no first one. `None` for a default partition.
    pub(crate) fn day(&self) -> Option<Day> {
        let Range { from, to } = self.range?;
        let last = to.map(|to| to - TimeDelta::microseconds(1));
        from.or(last).map(Day::containing)
    }
}

impl InboxState {
    /// Until when every insert finds a partition, if the time between now and then has no gap. `None` if now has none.
    pub(crate) fn covered_until(&self, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
        let mut ranges: Vec<Range> = self
            .attached()
            .filter_map(|partition| partition.range)
            .collect();
        ranges.sort_by_key(|range| range.from);
        let mut covered = None;
        for range in ranges {
            let next = covered.unwrap_or(now);
            if range.contains(next) {
                match range.to {
                    Some(to) => covered = Some(to),
                    None => return Some(DateTime::<Utc>::MAX_UTC),
                }
            }
        }
        covered
    }

    /// The partitions that rows can be routed to.
    pub(crate) fn attached(&self) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(|partition| partition.is_attached())
    }
}
