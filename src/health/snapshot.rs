//! Everything that is known at one moment: `GET /v1/status`, and what the page, metrics and CLI
//! show.

use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use serde::Serialize;
use strum::{Display, VariantArray};
use utoipa::ToSchema;

use super::{Problem, ProblemKind, Status, problem};
use crate::{
    clock,
    format::{self, date},
    history::Findings,
    inbox::{Day, Partition, PartitionBy, Policy, QualifiedName, Scope, Stage},
    inspect::{Inbox, Relation},
    plan::{Action, Target, plan, removal_at},
    postgres::{Event, Pause, RunRecord, catalog::statistics::StatisticsByTable},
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
    /// The verdict.
    pub(crate) status: Status,
    /// When the database was last read, by its own clock. `None` if it never was.
    pub(crate) observed_at: Option<DateTime<Utc>>,
    /// Whether the database could not be read again since then.
    pub(crate) stale: bool,
    /// What is wrong, the worst first. One problem has one cause.
    pub(crate) problems: Vec<Problem>,
    /// The inboxes, by name.
    pub(crate) inboxes: Vec<InboxView>,
    /// The inboxes that get no test insert, because inboxd is not connected as their owner.
    #[schema(value_type = Vec<String>)]
    pub(crate) untested: Vec<QualifiedName>,
    /// The last run that has finished.
    pub(crate) last_run: Option<RunRecord>,
    /// The pause of the maintenance.
    pub(crate) paused: Option<Pause>,
    /// The latest events of the history, newest first.
    pub(crate) events: Vec<Event>,
}

/// One inbox.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct InboxView {
    /// The name of the table.
    #[schema(value_type = String)]
    pub(crate) name: QualifiedName,
    /// The verdict on this inbox.
    pub(crate) status: Status,
    /// The column that decides a row's partition.
    #[schema(value_type = String)]
    pub(crate) partition_by: PartitionBy,
    /// The columns that identify a message.
    pub(crate) key: Vec<String>,
    /// The stored policy. `None` if the table is not an inbox.
    #[schema(value_type = Option<Object>)]
    pub(crate) policy: Option<Policy>,
    /// How long a message is remembered, at least. `None` if that is not known.
    pub(crate) retention_days: Option<u64>,
    /// The time until the last partition ends. `None` if that is never, or not known.
    pub(crate) runway_seconds: Option<i64>,
    /// The size on disk, with the filter.
    pub(crate) bytes: Option<i64>,
    /// The dead rows in its days. Rollbacks, updates and duplicates of earlier days leave them.
    pub(crate) dead_rows: Option<i64>,
    /// How often its days have been vacuumed.
    pub(crate) vacuums: Option<i64>,
    /// The days on hold, with the reasons.
    #[schema(value_type = Object)]
    pub(crate) holds: BTreeMap<Day, String>,
    /// Why a number is `None`, by the name of its field.
    #[schema(value_type = Object)]
    pub(crate) unknown: BTreeMap<Measure, &'static str>,
    /// Committed new messages in the last minute.
    pub(crate) new_per_minute: Option<u64>,
    /// Duplicates in the last minute. Those that end in a unique violation are not counted.
    pub(crate) duplicates_per_minute: Option<u64>,
    /// New messages since the start of the process, if they can be counted.
    #[serde(skip)]
    pub(crate) messages: Option<u64>,
    /// Duplicates since the start of the process, if they can be counted.
    #[serde(skip)]
    pub(crate) duplicates: Option<u64>,
    /// New messages in each minute of the last hour, as far as they were counted.
    pub(crate) last_hour: Vec<u64>,
    /// The partitions, by day.
    pub(crate) partitions: Vec<PartitionView>,
}

/// One partition, or one that is missing.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct PartitionView {
    /// The first day of its range, or the last if it has no lower bound.
    #[schema(value_type = Option<String>)]
    pub(crate) day: Option<Day>,
    /// The name of the table.
    pub(crate) table: String,
    pub(crate) state: PartitionState,
    /// The inclusive lower bound.
    pub(crate) from: Option<DateTime<Utc>>,
    /// The exclusive upper bound.
    pub(crate) to: Option<DateTime<Utc>>,
    /// The estimated number of rows.
    pub(crate) rows_estimate: Option<i64>,
    pub(crate) dead_rows: Option<i64>,
    pub(crate) vacuums: Option<i64>,
    /// The size on disk.
    pub(crate) bytes: Option<i64>,
    /// When a run removes it. `None` if none does.
    pub(crate) removal_at: Option<DateTime<Utc>>,
    /// Why it is kept.
    pub(crate) hold: Option<String>,
}

/// The state of a partition.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, ToSchema, Display, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum PartitionState {
    /// For a day to come.
    Ahead,
    /// New messages go there now.
    Today,
    /// It remembers messages.
    Past,
    /// The retention is over, and it is about to be removed.
    Expiring,
    /// An operator keeps it.
    Held,
    /// It was dropped, truncated or detached, and nobody has acknowledged that.
    Lost,
    /// There should be one.
    #[default]
    Missing,
}

impl Snapshot {
    /// The number of events in a snapshot.
    pub(crate) const EVENTS: u8 = 8;

    /// Its problems, for the history. `scope` is that of the check which has made the snapshot.
    pub(crate) fn findings(&self, scope: Scope) -> Findings {
        // Another process may have sent a test insert that this one cannot send.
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

    /// Adds a problem that was found elsewhere.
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

    /// `Fri 25 Dec`
    pub(crate) fn date(&self) -> String {
        match (self.from, self.to) {
            (Some(from), _) => date(from),
            (None, Some(to)) => format!("before {}", date(to)),
            (None, None) => "all other days".to_owned(),
        }
    }

    /// `Fri 25 Dec: missing`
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

    /// `7 days`, or `unknown`.
    pub(crate) fn retention(&self) -> String {
        let retention = self.policy.as_ref().and_then(|policy| policy.retention);
        retention.map_or("unknown".into(), format::duration)
    }

    pub(crate) fn forget_rates(&mut self, reason: &'static str) {
        self.set_rates(Err(reason), Err(reason));
    }

    /// Sets the messages and the duplicates per minute, or why each is not known.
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

/// The partitions that a run would create or attach, without the lost ones.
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
