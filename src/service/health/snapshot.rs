//! The result of one health check. `GET /v1/status`, the web page, metrics and CLI all show it.

use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use serde::Serialize;
use strum::{Display, VariantArray};
use utoipa::ToSchema;

use super::{Problem, ProblemKind, Status, problem};
use crate::clock;
use crate::service::{
    format::{self, date},
    history::Findings,
    inbox::{Advice, Day, Partition, PartitionBy, Policy, QualifiedName, Scope, Stage},
    inspect::{Inbox, Relation},
    plan::{Action, Target, plan, removal_at},
    postgres::{Database, Event, Pause, RunRecord, catalog::statistics::StatisticsByTable},
    run::Observation,
};

pub(crate) const NO_COUNTS: &str = "The server setting track_counts is off.";

/// The numbers of an [`InboxView`] that may be unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, VariantArray)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Measure {
    Bytes,
    DeadRows,
    DuplicatesPerMinute,
    NewPerMinute,
    Vacuums,
}

/// The state of all inboxes.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct Snapshot {
    /// The overall health: the severity of the worst problem, or healthy if there is none.
    pub(crate) status: Status,
    /// When the database was last read, by the database's clock. `None` if it was never read.
    pub(crate) observed_at: Option<DateTime<Utc>>,
    /// True if the latest check could not read the database, so the data here is out of date.
    pub(crate) stale: bool,
    /// The current problems, the most severe first. Inboxes with the same cause share one problem.
    pub(crate) problems: Vec<Problem>,
    /// Changes of the server that would save work. They do not affect the status.
    pub(crate) advice: Vec<Advice>,
    /// The inboxes, sorted by name.
    pub(crate) inboxes: Vec<InboxView>,
    /// The inboxes that get no test insert, because inboxd is not connected as their owner.
    #[schema(value_type = Vec<String>)]
    pub(crate) untested: Vec<QualifiedName>,
    /// The last maintenance run that has finished.
    pub(crate) last_run: Option<RunRecord>,
    /// The end and the reason of the current pause. `None` if maintenance is not paused.
    pub(crate) paused: Option<Pause>,
    /// The latest events of the history, newest first.
    pub(crate) events: Vec<Event>,
}

/// The health, settings, statistics and partitions of one inbox.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct InboxView {
    /// The name of the inbox table.
    #[schema(value_type = String)]
    pub(crate) name: QualifiedName,
    /// The health of this inbox: the severity of its worst problem, or healthy.
    pub(crate) status: Status,
    /// The column that decides a row's partition.
    #[schema(value_type = String)]
    pub(crate) partition_by: PartitionBy,
    /// The columns that identify a message.
    pub(crate) key: Vec<String>,
    /// The inbox's stored settings, such as its retention. `None` if the table is not an inbox.
    #[schema(value_type = Option<Object>)]
    pub(crate) policy: Option<Policy>,
    /// The minimum number of days for which duplicates are detected. `None` if unknown.
    pub(crate) retention_days: Option<u64>,
    /// The seconds until the inbox runs out of partitions. `None` if it never does, or if unknown.
    pub(crate) runway_seconds: Option<i64>,
    /// The size of all partitions and of the duplicate filter on disk.
    pub(crate) bytes: Option<i64>,
    /// The dead rows in all partitions, left by rollbacks, updates and duplicates of earlier days.
    pub(crate) dead_rows: Option<i64>,
    /// The total number of vacuums of the inbox's current partitions.
    pub(crate) vacuums: Option<i64>,
    /// The days that an operator has protected from removal with a hold, each with its reason.
    #[schema(value_type = Object)]
    pub(crate) holds: BTreeMap<Day, String>,
    /// For each statistic that is `None`, the name of its field and the reason why it is unknown.
    #[schema(value_type = Object)]
    pub(crate) unknown: BTreeMap<Measure, &'static str>,
    /// The number of new messages that were committed in the last minute.
    pub(crate) new_per_minute: Option<u64>,
    /// The duplicates skipped in the last minute. Those that raise a unique violation are left out.
    pub(crate) duplicates_per_minute: Option<u64>,
    /// The number of new messages since this process started. `None` if they cannot be counted.
    #[serde(skip)]
    pub(crate) messages: Option<u64>,
    /// The number of duplicates since this process started. `None` if they cannot be counted.
    #[serde(skip)]
    pub(crate) duplicates: Option<u64>,
    /// The new messages per minute, oldest first, for up to an hour since the service started.
    pub(crate) last_hour: Vec<u64>,
    /// The partitions of the inbox, oldest first, including missing and lost ones.
    pub(crate) partitions: Vec<PartitionView>,
}

/// A partition of an inbox. It may also be one that should exist but is missing.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct PartitionView {
    /// The first day that the partition covers, or its last day if it has no lower bound.
    #[schema(value_type = Option<String>)]
    pub(crate) day: Option<Day>,
    /// The name of the partition's table.
    pub(crate) table: String,
    pub(crate) state: PartitionState,
    /// The start of the partition's time range, inclusive.
    pub(crate) from: Option<DateTime<Utc>>,
    /// The end of the partition's time range, exclusive.
    pub(crate) to: Option<DateTime<Utc>>,
    /// The estimated number of rows.
    pub(crate) rows_estimate: Option<i64>,
    pub(crate) dead_rows: Option<i64>,
    pub(crate) vacuums: Option<i64>,
    /// The size of the partition on disk.
    pub(crate) bytes: Option<i64>,
    /// From when on a scheduled run removes it. `None` if no removal is planned.
    pub(crate) removal_at: Option<DateTime<Utc>>,
    /// The reason that an operator gave for holding the partition. `None` if it is not on hold.
    pub(crate) hold: Option<String>,
}

/// The state of a partition.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, ToSchema, Display, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum PartitionState {
    /// The partition is for a future day.
    Ahead,
    /// New messages are inserted into this partition now.
    Today,
    /// The partition's day is over, and its messages are still within the retention.
    Past,
    /// The partition's retention is over, and it will be removed after the removal delay.
    Expiring,
    /// An operator has put the partition on hold, so it is not removed.
    Held,
    /// The partition was dropped, truncated or detached, and nobody has acknowledged the loss.
    Lost,
    /// The partition should exist, but has not been created or attached.
    #[default]
    Missing,
}

impl Snapshot {
    pub(crate) const EVENTS: u8 = 8;

    /// Returns the problems in the form that the history records. `scope` names the inboxes that
    /// were checked, so that problems of other inboxes are not recorded as ended.
    pub(crate) fn findings(&self, scope: Scope) -> Findings {
        // If this process may not send a test insert, it must not end the problem that another
        // process has recorded for a failed one.
        let test_key = |inbox| problem::key(ProblemKind::TestInsert, Status::Failing, Some(inbox));
        let untested = Vec::from_iter(self.untested.iter().map(test_key));
        let is_stale = self.stale;
        Findings {
            at: self
                .observed_at
                .filter(|_| !is_stale)
                .unwrap_or_else(clock::now),
            found: self.problems.iter().flat_map(Problem::rows).collect(),
            was_checked: Box::new(move |open| {
                let is_in_scope = open.inbox.iter().all(|inbox| scope.includes(inbox));
                is_in_scope && !is_stale && !open.is_exposure() && !untested.contains(&open.key)
            }),
        }
    }

    /// Adds `--database NAME` to the commands in the texts, so that they can be run as they stand.
    pub(crate) fn name_database(&mut self, database: &Database) {
        let Some(name) = &database.name else { return };
        for problem in &mut self.problems {
            for text in problem.remedy.iter_mut().chain([&mut problem.detail]) {
                *text = text.replace("`inboxd ", &format!("`inboxd --database {name} "));
            }
        }
    }

    /// Adds a problem that was found outside the health check, and updates the overall status.
    pub(crate) fn add(&mut self, problem: Problem) {
        self.problems.insert(0, problem);
        self.problems
            .sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        self.status = Status::of(&self.problems);
    }
}

impl PartitionView {
    fn new(
        partition: &Partition,
        inbox: &Inbox,
        statistics: &StatisticsByTable,
        observation: &Observation,
    ) -> Self {
        let now = observation.now;
        let state = if inbox.is_lost(partition, now) {
            PartitionState::Lost
        } else if partition.is_held() {
            PartitionState::Held
        } else if partition.range.contains(inbox.insert_time(now)) {
            PartitionState::Today
        } else if !partition.range.ends_by(now) {
            PartitionState::Ahead
        } else if inbox.policy().retains(partition, now) {
            PartitionState::Past
        } else {
            PartitionState::Expiring
        };
        let measured = statistics.get(&partition.oid);
        let counted = measured.filter(|_| observation.server.counts_rows);
        let reasons = partition.marker.iter().flat_map(|ours| ours.holds.values());
        Self {
            state,
            rows_estimate: counted.map(|table| table.rows),
            dead_rows: counted.map(|table| table.dead),
            vacuums: counted.map(|table| table.vacuums),
            bytes: measured.and_then(|table| table.bytes),
            removal_at: removal_at(partition, inbox, now),
            hold: reasons
                .cloned()
                .reduce(|all, reason| format!("{all}; {reason}")),
            ..Self::missing(partition.into())
        }
    }

    fn missing(Target { partition, range }: Target) -> Self {
        Self {
            day: range.day(),
            table: partition.to_string(),
            from: range.from.instant(),
            to: range.to.instant(),
            ..Self::default()
        }
    }

    pub(crate) fn date(&self) -> String {
        match (self.from, self.to) {
            (Some(from), _) => date(from),
            (None, Some(to)) => format!("before {}", date(to)),
            (None, None) => "all other days".to_owned(),
        }
    }

    pub(crate) fn label(&self) -> String {
        match &self.hold {
            Some(reason) => format!("{}: {}, {reason}", self.date(), self.state),
            None => format!("{}: {}", self.date(), self.state),
        }
    }
}

impl InboxView {
    pub(super) fn all(
        observation: &Observation,
        statistics: &StatisticsByTable,
        problems: &[Problem],
    ) -> Vec<Self> {
        let view = |inbox| Self::new(inbox, statistics, observation);
        let unknown = |measure: &Measure| (*measure, "The table is not a working inbox.");
        let unusable_tables = observation.unusable_tables.iter().map(|unusable| Self {
            name: unusable.name.clone(),
            unknown: Measure::VARIANTS.iter().map(unknown).collect(),
            ..Self::default()
        });
        let mut views = Vec::from_iter(observation.inboxes.iter().map(view).chain(unusable_tables));
        for view in &mut views {
            let is_own = |problem: &&Problem| problem.inboxes.contains(&view.name);
            view.status = Status::of(problems.iter().filter(is_own));
        }
        views
    }

    fn new(inbox: &Inbox, statistics: &StatisticsByTable, observation: &Observation) -> Self {
        let now = observation.now;
        let view = |day| PartitionView::new(day, inbox, statistics, observation);
        let mut partitions = Vec::from_iter(inbox.attached().map(view));
        let size = |filter: &Relation| Some(statistics.get(&filter.oid)?.bytes);
        let sizes = partitions.iter().map(|day| day.bytes);
        let sizes = sizes.chain(inbox.parent.filters().filter_map(size));
        let markers = inbox.partitions.iter().filter_map(|day| day.marker.clone());
        let mut this = Self {
            name: inbox.name().clone(),
            partition_by: inbox.partition_by,
            key: inbox.key.names().into_iter().map(|name| name.0).collect(),
            policy: Some(inbox.policy().clone()),
            retention_days: inbox.policy().retention.map(|time| time.as_secs() / 86_400),
            runway_seconds: inbox.runway_end(now).map(|end| (end - now).num_seconds()),
            bytes: sizes.sum(),
            dead_rows: partitions.iter().map(|day| day.dead_rows).sum(),
            vacuums: partitions.iter().map(|day| day.vacuums).sum(),
            holds: markers.flat_map(|marker| marker.holds).collect(),
            ..Self::default()
        };
        this.explain_unknown(observation);

        let lost = inbox.lost(now).filter(|day| day.stage != Stage::Attached);
        partitions.extend(lost.map(view));
        partitions.extend(missing_partitions(inbox, observation));
        partitions.sort_by_key(|partition| partition.from);
        Self { partitions, ..this }
    }

    fn explain_unknown(&mut self, observation: &Observation) {
        let unmeasured = "A day is locked, or its server does not answer.";
        let uncounted = if observation.server.counts_rows {
            unmeasured
        } else {
            NO_COUNTS
        };
        if self.bytes.is_none() {
            self.unknown.insert(Measure::Bytes, unmeasured);
        }
        if self.dead_rows.is_none() {
            self.unknown.insert(Measure::DeadRows, uncounted);
            self.unknown.insert(Measure::Vacuums, uncounted);
        }
        self.forget_rates("Only `inboxd serve` counts messages.");
    }

    pub(crate) fn retention(&self) -> String {
        let retention = self.policy.as_ref().and_then(|policy| policy.retention);
        retention.map_or("unknown".into(), format::duration)
    }

    pub(crate) fn forget_rates(&mut self, reason: &'static str) {
        self.set_rates(Err(reason), Err(reason));
    }

    /// Sets the new messages and duplicates per minute. An `Err` is the reason why one is unknown.
    pub(crate) fn set_rates(
        &mut self,
        new: Result<u64, &'static str>,
        duplicates: Result<u64, &'static str>,
    ) {
        (self.new_per_minute, self.duplicates_per_minute) = (new.ok(), duplicates.ok());
        for (measure, rate) in [
            (Measure::NewPerMinute, new),
            (Measure::DuplicatesPerMinute, duplicates),
        ] {
            match rate {
                Ok(_) => self.unknown.remove(&measure),
                Err(reason) => self.unknown.insert(measure, reason),
            };
        }
    }
}

/// The partitions that the next run would create or attach, except those reported as lost.
fn missing_partitions(inbox: &Inbox, observation: &Observation) -> Vec<PartitionView> {
    let (now, mut partitions) = (observation.now, Vec::new());
    for step in plan(inbox, observation.conditions_without_pause()) {
        if let Action::Create(target) | Action::Attach(target) = step.action
            && inbox.lost(now).all(|lost| lost.range != target.range)
        {
            partitions.push(PartitionView::missing(target));
        }
    }
    partitions
}
