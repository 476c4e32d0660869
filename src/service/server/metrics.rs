//! Renders the latest health check as Prometheus metrics. Each request uses a new recorder, so that
//! the series of a removed inbox disappear.

use std::{collections::BTreeMap, sync::Arc};

use metrics::{Label, counter, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;
use strum::VariantArray;

use crate::service::health::{InboxView, PartitionState, Snapshot, Status};

/// Each line has the name of a metric and its description.
const DESCRIPTIONS: &str = "\
inboxd_build_info 1, with the version of inboxd.
inboxd_status 1 for the current verdict: healthy, warning or failing.
inboxd_problems Problems by severity.
inboxd_database_up Whether the last check of the database succeeded.
inboxd_observed_timestamp_seconds When the database was last read.
inboxd_last_run_timestamp_seconds When the last maintenance run ended.
inboxd_paused Whether maintenance is paused.
inboxd_inbox_status 1 for the current verdict on an inbox.
inboxd_runway_seconds Time until the last partition ends.
inboxd_size_bytes Size of an inbox on disk.
inboxd_dead_rows Dead rows in the days of an inbox.
inboxd_vacuums Vacuums of the days that an inbox has now.
inboxd_partitions Partitions by state.
inboxd_messages_total Committed new messages since the start of this process.
inboxd_duplicates_total Duplicates since the start of this process, without unique violations.";

/// The series of a database have the label `database`, unless its name is empty.
pub(super) fn render(snapshots: &BTreeMap<String, Arc<Snapshot>>) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        for (name, text) in DESCRIPTIONS.lines().filter_map(|line| line.split_once(' ')) {
            // `describe_gauge!` works for counters too: descriptions are stored by name only.
            describe_gauge!(name, text);
        }
        gauge!("inboxd_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
        for (name, snapshot) in snapshots {
            let database = Labels::default().with("database", name);
            record(&database, snapshot);
            for inbox in &snapshot.inboxes {
                record_inbox(&database.with("inbox", &inbox.name), inbox);
            }
        }
    });
    recorder.handle().render()
}

#[derive(Default)]
struct Labels(Vec<Label>);

impl Labels {
    fn with(&self, key: &'static str, value: impl ToString) -> Self {
        let label = Some(Label::new(key, value.to_string())).filter(|new| !new.value().is_empty());
        Self(self.0.iter().cloned().chain(label).collect())
    }

    fn set(&self, metric: &'static str, value: impl Into<Option<i64>>) {
        value
            .into()
            .inspect(|value| gauge!(metric, self.0.clone()).set(*value as f64));
    }
}

fn record(database: &Labels, snapshot: &Snapshot) {
    for status in Status::VARIANTS {
        let is_current = i64::from(snapshot.status == *status);
        database
            .with("status", status)
            .set("inboxd_status", is_current);
    }
    for severity in [Status::Warning, Status::Failing] {
        let problems = snapshot
            .problems
            .iter()
            .filter(|one| one.severity == severity);
        database
            .with("severity", severity)
            .set("inboxd_problems", problems.count() as i64);
    }
    let last_run = snapshot.last_run.as_ref().and_then(|run| run.finished_at);
    database.set("inboxd_database_up", i64::from(!snapshot.stale));
    database.set("inboxd_paused", i64::from(snapshot.paused.is_some()));
    database.set(
        "inboxd_observed_timestamp_seconds",
        snapshot.observed_at.map(|at| at.timestamp()),
    );
    database.set(
        "inboxd_last_run_timestamp_seconds",
        last_run.map(|at| at.timestamp()),
    );
}

fn record_inbox(labels: &Labels, inbox: &InboxView) {
    for status in Status::VARIANTS {
        let is_current = i64::from(inbox.status == *status);
        labels
            .with("status", status)
            .set("inboxd_inbox_status", is_current);
    }
    labels.set("inboxd_runway_seconds", inbox.runway_seconds);
    labels.set("inboxd_size_bytes", inbox.bytes);
    labels.set("inboxd_dead_rows", inbox.dead_rows);
    labels.set("inboxd_vacuums", inbox.vacuums);
    for state in PartitionState::VARIANTS {
        let days = inbox.partitions.iter().filter(|day| day.state == *state);
        labels
            .with("state", state)
            .set("inboxd_partitions", days.count() as i64);
    }
    let count = |metric, value: &u64| counter!(metric, labels.0.clone()).absolute(*value);
    inbox
        .messages
        .inspect(|new| count("inboxd_messages_total", new));
    inbox
        .duplicates
        .inspect(|all| count("inboxd_duplicates_total", all));
}
