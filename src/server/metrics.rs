//! The snapshot as Prometheus metrics. Each request gets a new recorder, so that the series of a
//! removed inbox disappear.

use metrics::{counter, describe_counter, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;
use strum::VariantArray;

use crate::health::{InboxView, PartitionState, Snapshot, Status};

/// The metrics in Prometheus' text format.
pub(super) fn render(snapshot: &Snapshot) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        record(snapshot);
        snapshot.inboxes.iter().for_each(record_inbox);
    });
    recorder.handle().render()
}

fn record(snapshot: &Snapshot) {
    let version = [("version", env!("CARGO_PKG_VERSION").into())];
    set(
        "inboxd_build_info",
        &version,
        Some(1),
        "1, with the version of inboxd.",
    );
    for status in Status::VARIANTS {
        let (labels, is_current) = ([("status", status.to_string())], snapshot.status == *status);
        let help = "1 for the current verdict: healthy, warning or failing.";
        set("inboxd_status", &labels, Some(is_current.into()), help);
    }
    for severity in [Status::Warning, Status::Failing] {
        let problems = snapshot
            .problems
            .iter()
            .filter(|one| one.severity == severity);
        let (labels, count) = (
            [("severity", severity.to_string())],
            problems.count() as i64,
        );
        set(
            "inboxd_problems",
            &labels,
            Some(count),
            "Problems by severity.",
        );
    }
    let help = "Whether the last check of the database succeeded.";
    set(
        "inboxd_database_up",
        &[],
        Some((!snapshot.stale).into()),
        help,
    );
    let is_paused = Some(snapshot.paused.is_some().into());
    set(
        "inboxd_paused",
        &[],
        is_paused,
        "Whether maintenance is paused.",
    );
    let (at, help) = (snapshot.observed_at, "When the database was last read.");
    set(
        "inboxd_observed_timestamp_seconds",
        &[],
        at.map(|at| at.timestamp()),
        help,
    );
    let end = snapshot.last_run.as_ref().and_then(|run| run.finished_at);
    let help = "When the last maintenance run ended.";
    set(
        "inboxd_last_run_timestamp_seconds",
        &[],
        end.map(|at| at.timestamp()),
        help,
    );
}

fn record_inbox(inbox: &InboxView) {
    let name = || ("inbox", inbox.name.to_string());
    for status in Status::VARIANTS {
        let labels = [name(), ("status", status.to_string())];
        let help = "1 for the current verdict on an inbox.";
        set(
            "inboxd_inbox_status",
            &labels,
            Some((inbox.status == *status).into()),
            help,
        );
    }
    let gauge = |metric, value, help| set(metric, &[name()], value, help);
    gauge(
        "inboxd_runway_seconds",
        inbox.runway_seconds,
        "Time until the last partition ends.",
    );
    gauge(
        "inboxd_size_bytes",
        inbox.bytes,
        "Size of an inbox on disk.",
    );
    gauge(
        "inboxd_dead_rows",
        inbox.dead_rows,
        "Dead rows in the days of an inbox.",
    );
    gauge(
        "inboxd_vacuums",
        inbox.vacuums,
        "Vacuums of the days that an inbox has now.",
    );
    for state in PartitionState::VARIANTS {
        let days = inbox.partitions.iter().filter(|day| day.state == *state);
        let (labels, count) = ([name(), ("state", state.to_string())], days.count() as i64);
        set(
            "inboxd_partitions",
            &labels,
            Some(count),
            "Partitions by state.",
        );
    }
    let count = |metric: &'static str, value: Option<u64>, help: &'static str| {
        describe_counter!(metric, help);
        value.inspect(|value| counter!(metric, &[name()]).absolute(*value));
    };
    let help = "Committed new messages since the start of this process.";
    count("inboxd_messages_total", inbox.messages, help);
    let help = "Duplicates since the start of this process, without unique violations.";
    count("inboxd_duplicates_total", inbox.duplicates, help);
}

/// Sets a gauge. One whose value is unknown is left out.
fn set(
    name: &'static str,
    labels: &[(&'static str, String)],
    value: Option<i64>,
    help: &'static str,
) {
    describe_gauge!(name, help);
    value.inspect(|value| gauge!(name, labels).set(*value as f64));
}
