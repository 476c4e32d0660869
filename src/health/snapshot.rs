//! Everything that is known at one moment: `GET /v1/status`, and what the page, metrics and CLI show.

use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;
use strum::{Display, VariantArray};
use utoipa::ToSchema;

use crate::{
    format::date,
    health::verdict::{Problem, Status, short_name, status},
    inbox::{Day, InboxState, Partition, PartitionBy, Place, Policy},
    plan::{Action, Step, is_retained, removal_at},
    postgres::{PastRun, Pause},
};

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
    /// The inboxes, in the order of the configuration.
    pub(crate) inboxes: Vec<Inbox>,
    /// The last run that has finished.
    pub(crate) last_run: Option<Run>,
    /// When the schedule starts the next run. `None` without a service.
    pub(crate) next_run_at: Option<DateTime<Utc>>,
    /// The pause of the maintenance.
    #[schema(value_type = Option<Object>)]
    pub(crate) paused: Option<Pause>,
    /// What runs and people did lately, newest first.
    pub(crate) activity: Vec<Activity>,
}

/// One inbox.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct Inbox {
    /// Its table.
    pub(crate) name: String,
    /// Its part of the verdict.
    pub(crate) status: Status,
    /// The column that decides a row's partition.
    #[schema(value_type = String)]
    pub(crate) partition_by: PartitionBy,
    /// How long a message is remembered, at least.
    pub(crate) retention_days: u64,
    /// The time until the first insert fails because its partition is missing. `None` if that is never, or not known.
    pub(crate) runway_seconds: Option<i64>,
    /// Its size on disk.
    pub(crate) bytes: i64,
    /// New messages in the last minute. `None` if they were not counted for long enough.
    pub(crate) new_per_minute: Option<u64>,
    /// Duplicates in the last minute. `None` unless the server counts calls (`track_functions = 'pl'`).
    pub(crate) duplicates_per_minute: Option<u64>,
    /// New messages since the start of the process.
    #[serde(skip)]
    pub(crate) messages: u64,
    /// Duplicates since the start of the process, if the server counts calls.
    #[serde(skip)]
    pub(crate) duplicates: Option<u64>,
    /// New messages in each minute of the last hour, as far as they were counted.
    pub(crate) last_hour: Vec<u64>,
    /// Tables that foreign keys of the inbox reference. Creating or removing a partition locks them too.
    pub(crate) references: Vec<String>,
    /// Its partitions, by day.
    pub(crate) partitions: Vec<PartitionView>,
}

/// One partition, or one that is missing.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct PartitionView {
    /// The first day of its range, or the last if it has no lower bound. `None` for a default partition.
    #[schema(value_type = Option<String>)]
    pub(crate) day: Option<Day>,
    /// Its table.
    pub(crate) table: String,
    /// Its state.
    pub(crate) state: PartitionState,
    /// The inclusive lower bound.
    pub(crate) from: Option<DateTime<Utc>>,
    /// The exclusive upper bound.
    pub(crate) to: Option<DateTime<Utc>>,
    /// The estimated number of rows.
    pub(crate) rows_estimate: i64,
    /// Its size on disk.
    pub(crate) bytes: i64,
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
    /// Its retention is over, and it is about to be removed.
    Expiring,
    /// An operator keeps it.
    Held,
    /// There should be one.
    #[default]
    Missing,
}

/// A run of the maintenance.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct Run {
    /// Its number.
    pub(crate) id: i64,
    /// Its state.
    pub(crate) state: RunState,
    /// When it started.
    pub(crate) started_at: DateTime<Utc>,
    /// When it ended.
    pub(crate) finished_at: Option<DateTime<Utc>>,
    /// Its steps, each with its outcome.
    #[schema(value_type = Vec<Object>)]
    pub(crate) steps: serde_json::Value,
    /// Why it ended before its steps.
    pub(crate) error: Option<String>,
}

/// The state of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunState {
    /// It works, waits for another run to end, or was killed.
    Running,
    /// It has ended. A step may have failed.
    Finished,
    /// It ended before its steps.
    Failed,
}

/// Something that was done.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct Activity {
    /// When.
    pub(crate) at: DateTime<Utc>,
    /// What, such as `Partitions: 20 created, 20 removed`.
    pub(crate) text: String,
}

impl Snapshot {
    /// When the first inbox runs out of partitions. A pause ends before. `None` if no inbox ever does.
    pub(crate) fn partitions_end(&self) -> Option<DateTime<Utc>> {
        let runway = self
            .inboxes
            .iter()
            .filter_map(|inbox| inbox.runway_seconds)
            .min()?;
        Some(self.observed_at? + TimeDelta::seconds(runway))
    }

    /// Adds a problem that was found elsewhere.
    pub(crate) fn add(&mut self, problem: Problem) {
        self.problems.insert(0, problem);
        self.problems
            .sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        self.status = status(&self.problems);
    }
}

impl Inbox {
    /// Its name, without the schema that most tables are in.
    pub(crate) fn short_name(&self) -> &str {
        short_name(&self.name)
    }
}

impl PartitionView {
    /// What a person reads of it, such as `Fri 25 Dec: missing`.
    pub(crate) fn label(&self) -> String {
        let day = match (self.from, self.to) {
            (Some(from), _) => date(from),
            (None, Some(to)) => format!("before {}", date(to)),
            (None, None) => "all other days".to_owned(),
        };
        let hold = self.hold.iter().map(|reason| format!(", {reason}"));
        format!("{day}: {}{}", self.state, hold.collect::<String>())
    }
}

impl From<PastRun> for Run {
    fn from(run: PastRun) -> Self {
        Self {
            id: run.id,
            state: match (&run.error, run.finished_at) {
                (Some(_), _) => RunState::Failed,
                (None, Some(_)) => RunState::Finished,
                (None, None) => RunState::Running,
            },
            started_at: run.started_at,
            finished_at: run.finished_at,
            steps: run.steps,
            error: run.error.map(|error| error.to_string()),
        }
    }
}

/// What is known of an inbox before anything was read.
pub(crate) fn unknown_inbox(policy: &Policy) -> Inbox {
    Inbox {
        name: policy.table.to_string(),
        status: Status::Failing,
        partition_by: policy.partition_by,
        retention_days: policy.retention.as_secs() / 86_400,
        ..Inbox::default()
    }
}

/// An inbox as its state shows it. `due` are the steps that a run would take now.
pub(crate) fn inbox(
    state: &InboxState,
    policy: &Policy,
    due: &[Step],
    problems: &[Problem],
    now: DateTime<Utc>,
) -> Inbox {
    let name = policy.table.to_string();
    let covered_until = state.covered_until(now);
    let mut partitions: Vec<PartitionView> = state
        .partitions
        .iter()
        .filter(|partition| partition.is_attached() || partition.lost)
        .map(|partition| view(partition, policy, now))
        .collect();
    partitions.extend(
        due.iter()
            .filter(|step| step.inbox == policy.table)
            .filter_map(missing),
    );
    partitions.sort_by_key(|partition| partition.from);
    Inbox {
        status: status(
            problems
                .iter()
                .filter(|problem| problem.inboxes.contains(&name)),
        ),
        runway_seconds: (covered_until != Some(DateTime::<Utc>::MAX_UTC))
            .then(|| covered_until.map_or(0, |until| (until - now).num_seconds())),
        bytes: state.attached().map(|partition| partition.bytes).sum(),
        references: state
            .parent
            .iter()
            .flat_map(|parent| parent.references.clone())
            .collect(),
        partitions,
        ..unknown_inbox(policy)
    }
}

fn view(partition: &Partition, policy: &Policy, now: DateTime<Utc>) -> PartitionView {
    let range = partition.range;
    let state = if partition.place == Place::Gone {
        PartitionState::Missing
    } else if partition.hold.is_some() {
        PartitionState::Held
    } else if range.is_none_or(|range| range.contains(now)) {
        PartitionState::Today
    } else if range.is_some_and(|range| !range.ends_by(now)) {
        PartitionState::Ahead
    } else if range.is_some_and(|range| is_retained(range, policy, now)) {
        PartitionState::Past
    } else {
        PartitionState::Expiring
    };
    PartitionView {
        day: partition.day(),
        table: partition.table.clone(),
        state,
        from: range.and_then(|range| range.from),
        to: range.and_then(|range| range.to),
        rows_estimate: partition.rows,
        bytes: partition.bytes,
        removal_at: removal_at(partition, policy, now).filter(|_| partition.is_attached()),
        hold: partition.hold.clone(),
    }
}

/// A partition that a run would create or attach now.
fn missing(step: &Step) -> Option<PartitionView> {
    matches!(step.action, Action::Create | Action::Attach).then(|| PartitionView {
        day: step.range.from.map(Day::containing),
        table: step.partition.clone(),
        from: step.range.from,
        to: step.range.to,
        ..PartitionView::default()
    })
}
