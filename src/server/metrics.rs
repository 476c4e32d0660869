//! Renders the latest health check as Prometheus metrics. Each request uses a new recorder, so that
//! the series of a removed inbox disappear.

use metrics::{counter, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;
use strum::VariantArray;

use crate::health::{InboxView, PartitionState, Snapshot, Status};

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

pub(super) fn render(snapshot: &Snapshot) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        for (name, text) in DESCRIPTIONS.lines().filter_map(|line| line.split_once(' ')) {
            // `describe_gauge!` works for counters too: descriptions are stored by name only.
            describe_gauge!(name, text);
        }
        record(snapshot);
        snapshot.inboxes.iter().for_each(record_inbox);
    });
    recorder.handle().render()
}

fn record(snapshot: &Snapshot) {
    gauge!("inboxd_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
    for status in Status::VARIANTS {
        let is_current = u8::from(snapshot.status == *status);
        gauge!("inboxd_status", "status" => status.to_string()).set(is_current);
    }
    for severity in [Status::Warning, Status::Failing] {
        let severities = snapshot.problems.iter().map(|problem| problem.severity);
        let count = severities.filter(|one| *one == severity).count();
        gauge!("inboxd_problems", "severity" => severity.to_string()).set(count as f64);
    }
    gauge!("inboxd_database_up").set(u8::from(!snapshot.stale));
    gauge!("inboxd_paused").set(u8::from(snapshot.paused.is_some()));
    if let Some(at) = snapshot.observed_at {
        gauge!("inboxd_observed_timestamp_seconds").set(at.timestamp() as f64);
    }
    if let Some(at) = snapshot.last_run.as_ref().and_then(|run| run.finished_at) {
        gauge!("inboxd_last_run_timestamp_seconds").set(at.timestamp() as f64);
    }
}

fn record_inbox(inbox: &InboxView) {
    let name = || inbox.name.to_string();
    for status in Status::VARIANTS {
        gauge!("inboxd_inbox_status", "inbox" => name(), "status" => status.to_string())
            .set(u8::from(inbox.status == *status));
    }
    for (metric, value) in [
        ("inboxd_runway_seconds", inbox.runway_seconds),
        ("inboxd_size_bytes", inbox.bytes),
        ("inboxd_dead_rows", inbox.dead_rows),
        ("inboxd_vacuums", inbox.vacuums),
    ] {
        value.inspect(|value| gauge!(metric, "inbox" => name()).set(*value as f64));
    }
    for state in PartitionState::VARIANTS {
        let days = inbox.partitions.iter().filter(|day| day.state == *state);
        gauge!("inboxd_partitions", "inbox" => name(), "state" => state.to_string())
            .set(days.count() as f64);
    }
    let count = |metric, value| counter!(metric, "inbox" => name()).absolute(value);
    inbox
        .messages
        .inspect(|new| count("inboxd_messages_total", *new));
    inbox
        .duplicates
        .inspect(|all| count("inboxd_duplicates_total", *all));
}
