//! Renders the latest health check as Prometheus metrics. Each request uses a new recorder, so that
//! the series of a removed inbox disappear. A value that is unknown or out of date has no series.

use metrics::{Label, counter, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;
use strum::VariantArray;

use super::managed_database::SnapshotsByName;
use crate::service::health::{InboxView, PartitionState, ProblemKind, Snapshot, Status};

const SECONDS_PER_DAY: i64 = 86_400;

/// The name and the description of each metric.
const DESCRIPTIONS: &[(&str, &str)] = &[
    (
        "inboxd_build_info",
        "Always 1. The version label contains the version of inboxd.",
    ),
    (
        "inboxd_status",
        "1 for the current health status (healthy, warning or failing), and 0 for the others.",
    ),
    (
        "inboxd_problems",
        "Number of problems that the health check reports, by severity.",
    ),
    (
        "inboxd_database_up",
        "1 if the last health check could read the database, and 0 otherwise.",
    ),
    (
        "inboxd_observed_timestamp_seconds",
        "Unix time at which a health check last read the database.",
    ),
    (
        "inboxd_last_run_timestamp_seconds",
        "Unix time at which the last maintenance run finished.",
    ),
    (
        "inboxd_paused",
        "1 if maintenance is paused, and 0 otherwise.",
    ),
    (
        "inboxd_inbox_status",
        "1 for the current health status of an inbox, and 0 for the other statuses.",
    ),
    (
        "inboxd_runway_seconds",
        "Seconds until the partitions that were created in advance are used up.",
    ),
    (
        "inboxd_ahead_seconds",
        "The setting `ahead` in seconds: the shortest runway of an inbox that lacks no partition.",
    ),
    ("inboxd_size_bytes", "Size of an inbox on disk, in bytes."),
    (
        "inboxd_dead_rows",
        "Number of dead rows in the partitions of an inbox.",
    ),
    (
        "inboxd_vacuums",
        "Total number of vacuums of the current partitions of an inbox.",
    ),
    (
        "inboxd_doubled_messages",
        "Number of messages that were processed twice because of a gap in deduplication, and that \
         have not been acknowledged with `inboxd acknowledge`.",
    ),
    (
        "inboxd_partitions",
        "Number of partitions of an inbox, by state.",
    ),
    (
        "inboxd_messages_total",
        "Number of new messages that were committed since this inboxd process started.",
    ),
    (
        "inboxd_duplicates_total",
        "Number of duplicates that were skipped since this inboxd process started. Duplicates \
         that raise a unique violation are not counted.",
    ),
];

/// Renders the metrics of all databases. The series of a named database have the label `database`.
pub(super) fn render(snapshots: &SnapshotsByName) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || record_all(snapshots));
    recorder.handle().render()
}

fn record_all(snapshots: &SnapshotsByName) {
    for &(name, description) in DESCRIPTIONS {
        // `describe_gauge!` works for counters too: descriptions are stored by name only.
        describe_gauge!(name, description);
    }
    gauge!("inboxd_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);

    for (name, snapshot) in snapshots {
        let mut labels = Labels::default();
        if let Some(name) = name {
            labels = labels.with("database", name);
        }
        record_health(&labels, snapshot);
        if is_current(snapshot) {
            record_figures(&labels, snapshot);
        }
    }
}

/// Whether the snapshot's figures are those of now, and not the last known ones.
fn is_current(snapshot: &Snapshot) -> bool {
    let mut kinds = snapshot.problems.iter().map(|problem| problem.kind);
    !snapshot.stale && !kinds.any(|kind| kind == ProblemKind::StuckTask)
}

/// Records what is known even while the database cannot be read.
fn record_health(labels: &Labels, snapshot: &Snapshot) {
    record_status(labels, "inboxd_status", snapshot.status);
    for severity in [Status::Warning, Status::Failing] {
        let count = snapshot
            .problems
            .iter()
            .filter(|problem| problem.severity == severity)
            .count();
        labels
            .with("severity", severity)
            .set_gauge("inboxd_problems", count as i64);
    }
    for inbox in &snapshot.inboxes {
        let labels = labels.with("inbox", &inbox.name);
        record_status(&labels, "inboxd_inbox_status", inbox.status);
    }

    labels.set_flag("inboxd_database_up", !snapshot.stale);
    if let Some(observed_at) = snapshot.observed_at {
        labels.set_gauge("inboxd_observed_timestamp_seconds", observed_at.timestamp());
    }
}

fn record_figures(labels: &Labels, snapshot: &Snapshot) {
    labels.set_flag("inboxd_paused", snapshot.paused.is_some());
    if let Some(run) = &snapshot.last_run
        && let Some(finished_at) = run.finished_at
    {
        labels.set_gauge("inboxd_last_run_timestamp_seconds", finished_at.timestamp());
    }
    for inbox in &snapshot.inboxes {
        record_inbox(&labels.with("inbox", &inbox.name), inbox);
    }
}

fn record_inbox(labels: &Labels, inbox: &InboxView) {
    // Nothing is known about a table that is not an inbox.
    let Some(policy) = &inbox.policy else {
        return;
    };

    let ahead_seconds = i64::from(policy.ahead) * SECONDS_PER_DAY;
    let figures = [
        ("inboxd_runway_seconds", inbox.runway_seconds),
        ("inboxd_ahead_seconds", Some(ahead_seconds)),
        ("inboxd_size_bytes", inbox.bytes),
        ("inboxd_dead_rows", inbox.dead_rows),
        ("inboxd_vacuums", inbox.vacuums),
        ("inboxd_doubled_messages", Some(inbox.doubled_messages)),
    ];
    for (metric, figure) in figures {
        if let Some(value) = figure {
            labels.set_gauge(metric, value);
        }
    }

    for state in PartitionState::VARIANTS {
        let count = inbox
            .partitions
            .iter()
            .filter(|partition| partition.state == *state)
            .count();
        labels
            .with("state", state)
            .set_gauge("inboxd_partitions", count as i64);
    }

    if let Some(messages) = inbox.messages {
        labels.set_counter("inboxd_messages_total", messages);
    }
    if let Some(duplicates) = inbox.duplicates {
        labels.set_counter("inboxd_duplicates_total", duplicates);
    }
}

/// Records one series for each status: 1 for the current one, and 0 for the others.
fn record_status(labels: &Labels, metric: &'static str, current: Status) {
    for status in Status::VARIANTS {
        labels
            .with("status", status)
            .set_flag(metric, *status == current);
    }
}

/// The labels that several series share.
#[derive(Default)]
struct Labels(Vec<Label>);

impl Labels {
    fn with(&self, key: &'static str, value: impl ToString) -> Self {
        let mut labels = self.0.clone();
        labels.push(Label::new(key, value.to_string()));
        Self(labels)
    }

    fn set_gauge(&self, metric: &'static str, value: i64) {
        gauge!(metric, self.0.clone()).set(value as f64);
    }

    fn set_flag(&self, metric: &'static str, is_set: bool) {
        self.set_gauge(metric, i64::from(is_set));
    }

    fn set_counter(&self, metric: &'static str, value: u64) {
        counter!(metric, self.0.clone()).absolute(value);
    }
}
