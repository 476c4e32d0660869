//! The snapshot as Prometheus metrics. Each request gets a new recorder, so the series of a
//! removed inbox disappear.

use metrics::{counter, describe_counter, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;
use strum::VariantArray;

use crate::health::{
    Snapshot, Status,
    snapshot::{InboxView, PartitionState},
};

/// The metrics in Prometheus' text format.
pub(super) fn render(snapshot: &Snapshot) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        describe();
        record(snapshot);
        snapshot.inboxes.iter().for_each(record_inbox);
    });
    recorder.handle().render()
}

fn describe() {
    describe_gauge!("inboxd_build_info", "1, with the version of inboxd.");
    describe_gauge!(
        "inboxd_status",
        "1 for the current verdict: healthy, warning or failing."
    );
    describe_gauge!("inboxd_problems", "Problems by severity.");
    describe_gauge!(
        "inboxd_database_up",
        "Whether the last check of the database succeeded."
    );
    describe_gauge!(
        "inboxd_observed_timestamp_seconds",
        "When the database was last read."
    );
    describe_gauge!(
        "inboxd_last_run_timestamp_seconds",
        "When the last maintenance run ended."
    );
    describe_gauge!("inboxd_paused", "Whether maintenance is paused.");
    describe_gauge!(
        "inboxd_inbox_status",
        "1 for the current verdict on an inbox."
    );
    describe_gauge!(
        "inboxd_runway_seconds",
        "Time until the last partition ends."
    );
    describe_gauge!("inboxd_size_bytes", "Size of an inbox on disk.");
    describe_gauge!("inboxd_dead_rows", "Dead rows in the days of an inbox.");
    describe_gauge!(
        "inboxd_vacuums",
        "Vacuums of the days that an inbox has now."
    );
    describe_gauge!("inboxd_partitions", "Partitions by state.");
    describe_counter!(
        "inboxd_messages_total",
        "Committed new messages since the start of this process."
    );
    describe_counter!(
        "inboxd_duplicates_total",
        "Duplicates since the start of this process, without unique violations."
    );
}

fn record(snapshot: &Snapshot) {
    gauge!("inboxd_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
    for status in Status::VARIANTS {
        gauge!("inboxd_status", "status" => status.to_string())
            .set(u8::from(snapshot.status == *status));
    }
    for severity in [Status::Warning, Status::Failing] {
        let count = snapshot
            .problems
            .iter()
            .filter(|problem| problem.severity == severity)
            .count();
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
        if let Some(value) = value {
            gauge!(metric, "inbox" => name()).set(value as f64);
        }
    }
    for state in PartitionState::VARIANTS {
        let count = inbox
            .partitions
            .iter()
            .filter(|partition| partition.state == *state)
            .count();
        gauge!("inboxd_partitions", "inbox" => name(), "state" => state.to_string())
            .set(count as f64);
    }
    if let Some(messages) = inbox.messages {
        counter!("inboxd_messages_total", "inbox" => name()).absolute(messages);
    }
    if let Some(duplicates) = inbox.duplicates {
        counter!("inboxd_duplicates_total", "inbox" => name()).absolute(duplicates);
    }
}
