//! One partition of an inbox, as the API, the web UI and the CLI show it.

use chrono::{DateTime, Utc};
use serde::Serialize;
use strum::{Display, VariantArray};
use utoipa::ToSchema;

use crate::clock;
use crate::service::{
    format::date,
    inbox::{Day, Inbox, Partition, QualifiedName},
    plan::{Target, Timetable},
    postgres::{catalog::statistics::StatisticsByTable, store::runs::StepOutcome},
    run::Observation,
};

/// A partition of an inbox. It may also be one that should exist but is missing.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct PartitionView {
    /// The first day that the partition covers, or its last day if it has no lower bound.
    #[schema(value_type = Option<String>)]
    pub(crate) day: Option<Day>,
    /// The name of the partition's table.
    pub(crate) table: String,
    pub(crate) state: PartitionState,
    /// The inbox to which the partition belongs.
    #[schema(value_type = String)]
    pub(crate) inbox: QualifiedName,
    /// The start of the partition's time range, inclusive.
    pub(crate) from: Option<DateTime<Utc>>,
    /// The end of the partition's time range, exclusive.
    pub(crate) to: Option<DateTime<Utc>>,
    /// The estimated number of rows.
    pub(crate) rows_estimate: Option<i64>,
    /// The number of dead rows.
    pub(crate) dead_rows: Option<i64>,
    /// The number of times that the partition has been vacuumed.
    pub(crate) vacuums: Option<i64>,
    /// The size of the partition and of its saved rows on disk, in bytes.
    pub(crate) bytes: Option<i64>,
    /// The time before which no scheduled run removes the partition, given the policy and any
    /// pause. A run that somebody requests ignores the schedule. `null` if the partition stays, or
    /// if `keep_while` is keeping it.
    pub(crate) removal_at: Option<DateTime<Utc>>,
    /// Why the last run has not removed the partition, although that was due. Otherwise `null`.
    pub(crate) removal_obstacle: Option<&'static str>,
    /// Whether a run that somebody requests now would try to remove the partition.
    #[serde(skip)]
    pub(crate) is_removal_due: bool,
    /// The reason for the partition's retention hold, which protects it from removal. `null` if the
    /// partition has no retention hold.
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
    /// The partition's day is over, and its messages are still within the retention period.
    Past,
    /// The partition has expired. It will be removed after the removal delay, which is the time for
    /// which an expired partition is still kept.
    Expiring,
    /// An operator has placed a retention hold on the partition, so it is not removed.
    Held,
    /// The partition was dropped, truncated or detached, or the rows that its retention hold had
    /// saved are gone, and nobody has acknowledged the loss.
    Lost,
    /// The partition should exist, but has not been created or attached.
    #[default]
    Missing,
}

impl PartitionState {
    /// A loss or a hold takes precedence over the states that follow from the time.
    fn of(partition: &Partition, inbox: &Inbox, now: DateTime<Utc>) -> Self {
        if inbox.is_lost(partition, now) || partition.has_lost_saved_rows {
            Self::Lost
        } else if partition.is_held() {
            Self::Held
        } else if partition.range.contains(inbox.insert_time(now)) {
            Self::Today
        } else if !partition.range.ends_by(now) {
            Self::Ahead
        } else if inbox.removal_rules().has_expired(partition, now) {
            Self::Expiring
        } else {
            Self::Past
        }
    }
}

impl PartitionView {
    pub(super) fn new(
        partition: &Partition,
        inbox: &Inbox,
        statistics: &StatisticsByTable,
        observation: &Observation,
        timetable: &Timetable,
    ) -> Self {
        let measured = statistics.get(&partition.oid);
        // With track_counts off, the row counts mean nothing. The size is still valid.
        let counted = if observation.server.counts_rows {
            measured
        } else {
            None
        };

        Self {
            state: PartitionState::of(partition, inbox, observation.now),
            rows_estimate: counted.map(|table| table.rows),
            dead_rows: counted.map(|table| table.dead),
            vacuums: counted.map(|table| table.vacuums),
            bytes: measured
                .and_then(|table| Some(table.bytes? + saved_bytes(partition, statistics))),
            removal_at: timetable.removal_date(partition),
            hold: reasons_for_hold(partition),
            ..Self::of_target(partition.into(), inbox)
        }
    }

    /// The view of a partition that should exist. Its state is [`PartitionState::Missing`], which
    /// is the default, and it has no statistics.
    pub(super) fn missing(target: Target, inbox: &Inbox, timetable: &Timetable) -> Self {
        Self {
            removal_at: timetable.removal_date_of(&target),
            ..Self::of_target(target, inbox)
        }
    }

    fn of_target(target: Target, inbox: &Inbox) -> Self {
        Self {
            day: target.range.day(),
            table: target.partition.to_string(),
            inbox: inbox.name().clone(),
            from: target.range.from.instant(),
            to: target.range.to.instant(),
            ..Self::default()
        }
    }

    /// Notes that the removal is due, and what became of it in the last run.
    pub(super) fn note_due_removal(&mut self, outcome: Option<&StepOutcome>) {
        self.is_removal_due = true;
        self.removal_obstacle = match outcome {
            Some(StepOutcome::Kept(_)) => {
                self.removal_at = None;
                Some("a row matches keep_while")
            }
            Some(StepOutcome::Failed(_)) => Some("the last attempt failed"),
            Some(StepOutcome::Postponed) => Some("a standby is busy"),
            Some(StepOutcome::Done) | None => None,
        };
    }

    /// Formats the day for display, such as `Fri 25 Dec`.
    pub(crate) fn date(&self) -> String {
        match (self.from, self.to) {
            (Some(from), _) => date(from, clock::now()),
            (None, Some(to)) => format!("before {}", date(to, clock::now())),
            (None, None) => "all other days".to_owned(),
        }
    }

    /// Formats the day with its state, and with the reason for a hold.
    pub(crate) fn label(&self) -> String {
        match &self.hold {
            Some(reason) => format!("{}: {}, {reason}", self.date(), self.state),
            None => format!("{}: {}", self.date(), self.state),
        }
    }
}

/// The size of a partition's saved rows. If a day has several partitions, it counts for the first.
fn saved_bytes(partition: &Partition, statistics: &StatisticsByTable) -> i64 {
    let saved = partition.saved_rows.as_ref();
    let saved = saved.filter(|saved| partition.range.contains(saved.day.start()));
    let bytes = saved.and_then(|saved| statistics.get(&saved.oid)?.bytes);
    bytes.unwrap_or_default()
}

/// Joins the reasons of a partition's holds. Returns `None` if it has no hold.
fn reasons_for_hold(partition: &Partition) -> Option<String> {
    let reasons: Vec<String> = partition.holds().into_values().collect();
    (!reasons.is_empty()).then(|| reasons.join("; "))
}
