//! One inbox, as the API, the web UI, the metrics and the CLI show it.

use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use serde::Serialize;
use strum::VariantArray;
use utoipa::ToSchema;

use super::{PartitionView, Problem, Status};
use crate::clock;
use crate::service::{
    format,
    inbox::{Day, FilterProgress, Inbox, Partition, PartitionBy, Policy, QualifiedName, Stage},
    plan::{Action, Step, Timetable, plan},
    postgres::{RunRecord, catalog::statistics::StatisticsByTable, store::runs::StepOutcome},
    run::Observation,
};

pub(crate) const NO_COUNTS: &str = "The server setting track_counts is off.";

const NOT_MEASURED: &str = "A partition is locked, or the server that stores it does not respond.";

const SECONDS_PER_DAY: u64 = 86_400;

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

/// The health, settings, statistics and partitions of one inbox.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct InboxView {
    /// The name of the inbox table.
    #[schema(value_type = String)]
    pub(crate) name: QualifiedName,
    /// The inbox's health status: the severity of its worst problem, or `healthy` if it has none.
    pub(crate) status: Status,
    /// The column that determines a row's partition.
    pub(crate) partition_by: PartitionBy,
    /// The columns that identify a message.
    pub(crate) key: Vec<String>,
    /// The rules that are stored with the inbox, such as its retention period. `null` if the table
    /// is not an inbox.
    pub(crate) policy: Option<Policy>,
    /// What the configuration of this process will change in the policy when the service next
    /// starts, or at the next `inboxd run`. `null` if the two agree.
    pub(crate) pending_change: Option<String>,
    /// The minimum number of days for which duplicates are detected. `null` if unknown.
    pub(crate) retention_days: Option<u64>,
    /// The number of seconds until the partitions that were created in advance are used up. `null`
    /// if the inbox cannot run out of partitions, or if the time is unknown.
    pub(crate) runway_seconds: Option<i64>,
    /// The time from which a UUIDv7 inbox accepts ids without a gap. The insert of an older id can
    /// fail. The start of 1970 if there is no such limit. `null` if the inbox is partitioned by
    /// `inbox_day`, or has no partition for the current time.
    pub(crate) accepts_ids_from: Option<DateTime<Utc>>,
    /// The size of all partitions and of the duplicate filter on disk, in bytes.
    pub(crate) bytes: Option<i64>,
    /// The number of dead rows in all partitions. Rollbacks and updates leave dead rows. So does a
    /// duplicate of a message from an earlier day, because its stored row is moved to today's
    /// partition.
    pub(crate) dead_rows: Option<i64>,
    /// The total number of vacuums of the inbox's current partitions.
    pub(crate) vacuums: Option<i64>,
    /// The number of messages that were processed twice while duplicate detection was interrupted.
    /// They are reported until an operator acknowledges them.
    pub(crate) doubled_messages: i64,
    /// The progress of building the duplicate filter, which saves most inserts from searching older
    /// partitions. `null` if the filter is complete.
    pub(crate) filter_progress: Option<FilterProgress>,
    /// The days whose partitions a retention hold protects from removal, each with its reason.
    #[schema(value_type = BTreeMap<String, String>)]
    pub(crate) holds: BTreeMap<Day, String>,
    /// For each statistic that is `null`, the name of its field and the reason why it is unknown.
    #[schema(value_type = BTreeMap<String, String>)]
    pub(crate) unknown: BTreeMap<Measure, &'static str>,
    /// The number of new messages that were committed in the last minute.
    pub(crate) new_per_minute: Option<u64>,
    /// The number of duplicates that were skipped in the last minute. Duplicates that raise a
    /// unique violation are not counted.
    pub(crate) duplicates_per_minute: Option<u64>,
    /// The number of new messages since this process started. `None` if they cannot be counted.
    #[serde(skip)]
    pub(crate) messages: Option<u64>,
    /// The number of duplicates since this process started. `None` if they cannot be counted.
    #[serde(skip)]
    pub(crate) duplicates: Option<u64>,
    /// The number of new messages in each minute of the last hour, oldest first. The list is
    /// shorter if the service started less than an hour ago.
    pub(crate) last_hour: Vec<u64>,
    /// The partitions of the inbox, oldest first, including missing and lost ones.
    pub(crate) partitions: Vec<PartitionView>,
}

impl InboxView {
    /// Returns the views of all inboxes, and of the tables that should be inboxes but are not.
    /// The inboxes come first and keep their order, because the service pairs them by position.
    pub(super) fn all(
        observation: &Observation,
        statistics: &StatisticsByTable,
        problems: &[Problem],
        last_run: Option<&RunRecord>,
    ) -> Vec<Self> {
        let mut views = Vec::new();
        for inbox in &observation.inboxes {
            let settings = observation.scope.settings_for(inbox.name());
            views.push(Self {
                pending_change: settings.pending_change(inbox.policy()),
                ..Self::new(inbox, statistics, observation, last_run)
            });
        }
        for table in &observation.unusable_tables {
            views.push(Self::unusable(&table.name));
        }

        for view in &mut views {
            view.status = Status::of_inbox(&view.name, problems);
        }
        views
    }

    /// The status is left at its default. [`InboxView::all`] sets it from the problems.
    pub(crate) fn new(
        inbox: &Inbox,
        statistics: &StatisticsByTable,
        observation: &Observation,
        last_run: Option<&RunRecord>,
    ) -> Self {
        let now = observation.now;
        let policy = inbox.policy();
        let timetable = observation.timetable(inbox);
        let attached: Vec<PartitionView> = inbox
            .attached()
            .map(|partition| {
                PartitionView::new(partition, inbox, statistics, observation, &timetable)
            })
            .collect();
        let holds = inbox.partitions.iter().flat_map(Partition::holds).collect();

        let mut view = Self {
            name: inbox.name().clone(),
            partition_by: inbox.partition_by,
            key: inbox.key.names().into_iter().map(|name| name.0).collect(),
            policy: Some(policy.clone()),
            retention_days: policy
                .retention
                .map(|retention| retention.as_secs() / SECONDS_PER_DAY),
            runway_seconds: inbox.runway_end(now).map(|end| (end - now).num_seconds()),
            accepts_ids_from: inbox.accepts_ids_from(now),
            bytes: total_bytes(inbox, &attached, statistics),
            dead_rows: attached.iter().map(|partition| partition.dead_rows).sum(),
            vacuums: attached.iter().map(|partition| partition.vacuums).sum(),
            doubled_messages: inbox.doubled.messages,
            filter_progress: inbox.filter_progress(),
            holds,
            partitions: attached,
            ..Self::default()
        };
        view.explain_unknown_measures(observation);
        let due = plan(inbox, observation.conditions_without_pause());
        view.add_absent_partitions(inbox, statistics, observation, &timetable, &due);
        view.note_due_removals(&due, last_run);
        view
    }

    fn note_due_removals(&mut self, due: &[Step], last_run: Option<&RunRecord>) {
        // The condition may have been removed since the last run.
        let keep_while = self.policy.as_ref().and_then(|it| it.keep_while.as_ref());
        let still_applies = |outcome: &&StepOutcome| {
            keep_while.is_some() || !matches!(outcome, StepOutcome::Kept(_))
        };
        for step in due.iter().filter(|step| step.action.ends_removal()) {
            let table = step.table().to_string();
            if let Some(view) = self.partitions.iter_mut().find(|it| it.table == table) {
                let outcome = last_run.and_then(|run| run.outcome_of(step));
                view.note_due_removal(outcome.filter(still_applies));
            }
        }
    }

    /// The view of a table that should be an inbox but is not. All of its numbers are unknown.
    fn unusable(name: &QualifiedName) -> Self {
        let unknown = Measure::VARIANTS
            .iter()
            .map(|measure| (*measure, "The table is not a working inbox."))
            .collect();
        Self {
            name: name.clone(),
            unknown,
            ..Self::default()
        }
    }

    /// Stores a reason for each number that is unknown. That includes the rates, because they take
    /// two checks. The service fills them in later.
    fn explain_unknown_measures(&mut self, observation: &Observation) {
        if self.bytes.is_none() {
            self.unknown.insert(Measure::Bytes, NOT_MEASURED);
        }
        if observation.server.is_read_only {
            (self.dead_rows, self.vacuums) = (None, None);
        }
        if self.dead_rows.is_none() {
            let reason = if observation.server.is_read_only {
                "The server is read-only, and a standby does not have these statistics."
            } else if observation.server.counts_rows {
                NOT_MEASURED
            } else {
                NO_COUNTS
            };
            self.unknown.insert(Measure::DeadRows, reason);
            self.unknown.insert(Measure::Vacuums, reason);
        }
        self.mark_rates_unknown("Only `inboxd serve` counts messages.");
    }

    /// Adds the partitions that are lost, those that the next run would create or attach, and those
    /// that a run has detached but not yet dropped.
    fn add_absent_partitions(
        &mut self,
        inbox: &Inbox,
        statistics: &StatisticsByTable,
        observation: &Observation,
        timetable: &Timetable,
        due: &[Step],
    ) {
        let now = observation.now;
        let view_of =
            |partition| PartitionView::new(partition, inbox, statistics, observation, timetable);
        for partition in inbox.lost(now) {
            // A truncated partition is lost but still attached, so it is listed already.
            if partition.stage != Stage::Attached {
                self.partitions.push(view_of(partition));
            }
        }

        for step in due {
            if let Action::Create(target) | Action::Attach(target) = &step.action
                && inbox.lost(now).all(|lost| lost.range != target.range)
            {
                self.partitions
                    .push(PartitionView::missing(target.clone(), inbox, timetable));
            }
        }
        for partition in inbox.detached().filter(|partition| partition.is_removing()) {
            let view = view_of(partition);
            if self
                .partitions
                .iter()
                .all(|listed| listed.table != view.table)
            {
                self.partitions.push(view);
            }
        }
        self.partitions.sort_by_key(|partition| partition.from);
    }

    /// Formats the retention for display, such as `7 days`.
    pub(crate) fn retention_text(&self) -> String {
        match self.policy.as_ref().and_then(|policy| policy.retention) {
            Some(retention) => format::duration(retention),
            None => "unknown".to_owned(),
        }
    }

    /// Says which ids a UUIDv7 inbox accepts, such as `accepts ids from Fri 25 Dec 00:00 UTC`.
    pub(crate) fn accepted_ids_text(&self) -> Option<String> {
        let from = self.accepts_ids_from?;
        if from == DateTime::UNIX_EPOCH {
            return Some("currently accepts ids of any age".into());
        }
        Some(format!(
            "accepts ids from {}",
            format::time(from, clock::now())
        ))
    }

    /// Marks the new messages and the duplicates per minute as unknown, for this reason.
    pub(crate) fn mark_rates_unknown(&mut self, reason: &'static str) {
        self.set_rates(Err(reason), Err(reason));
    }

    /// Sets the new messages and duplicates per minute. An `Err` is the reason why one is unknown.
    pub(crate) fn set_rates(
        &mut self,
        new: Result<u64, &'static str>,
        duplicates: Result<u64, &'static str>,
    ) {
        self.new_per_minute = new.ok();
        self.set_reason_if_unknown(Measure::NewPerMinute, new.err());

        self.duplicates_per_minute = duplicates.ok();
        self.set_reason_if_unknown(Measure::DuplicatesPerMinute, duplicates.err());
    }

    /// Stores why a number is unknown, or marks it as known if `reason` is `None`.
    fn set_reason_if_unknown(&mut self, measure: Measure, reason: Option<&'static str>) {
        match reason {
            Some(reason) => self.unknown.insert(measure, reason),
            None => self.unknown.remove(&measure),
        };
    }
}

/// Returns the size of the partitions and the filters. `None` if one size is unknown. A filter or a
/// detached partition that has no statistics at all is left out.
fn total_bytes(
    inbox: &Inbox,
    attached: &[PartitionView],
    statistics: &StatisticsByTable,
) -> Option<i64> {
    let mut total = 0;
    for partition in attached {
        total += partition.bytes?;
    }
    let filters = inbox.parent.filters().map(|filter| filter.oid);
    for table in filters.chain(inbox.detached().map(|partition| partition.oid)) {
        if let Some(measured) = statistics.get(&table) {
            total += measured.bytes?;
        }
    }
    Some(total)
}
