//! The HTTP API and the metrics, as Schemathesis and promtool see them.

use std::{collections::BTreeSet, process::Stdio};

use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use crate::support::{
    ADMIN_TOKEN, PATIENCE, Service, eventually, serve_new_inbox, shards::Shards, succeeded,
};

#[tokio::test]
async fn the_metrics_are_well_formed_and_include_those_of_the_alerts_and_the_dashboard() {
    let (_database, service) = serve_new_inbox("").await;
    let metrics = eventually("duplicates are counted", async || {
        let metrics = service.send("GET", "/metrics").await.text().await.unwrap();
        metrics
            .contains("inboxd_duplicates_total{")
            .then_some(metrics)
    })
    .await;
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool: run tests/setup");
    promtool
        .stdin
        .take()
        .unwrap()
        .write_all(metrics.as_bytes())
        .await
        .unwrap();
    let output = promtool.wait_with_output().await.unwrap();
    assert!(
        output.status.success() && output.stdout.is_empty() && output.stderr.is_empty(),
        "{output:?}"
    );

    let used = [
        include_str!("../../deploy/alerts.yml"),
        include_str!("../../deploy/dashboard.json"),
    ]
    .concat();
    let names: BTreeSet<&str> = used
        .split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        .filter(|word| word.starts_with("inboxd_"))
        .collect();
    assert!(names.len() > 5, "{names:?}");
    for name in names {
        assert!(
            metrics.contains(&format!("# TYPE {name} ")),
            "{name} in {metrics}"
        );
    }
}

#[tokio::test]
async fn no_panel_of_the_dashboard_has_data_after_inboxd_has_died() {
    let dashboard = include_str!("../../deploy/dashboard.json");
    let dashboard: Value = serde_json::from_str(dashboard).unwrap();
    let mut metrics = BTreeSet::new();
    let mut checks = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        let target = &panel["targets"][0];
        let mut query = target["expr"].as_str().unwrap().to_owned();
        for variable in ["$namespace", "$job", "$database"] {
            query = query.replace(variable, ".*");
        }
        let words = query.split(['(', '{', ' ']);
        let names = words.filter(|word| word.starts_with("inboxd_"));
        metrics.extend(names.map(str::to_owned));
        // Of a range query, Grafana's stat panel shows the last value in the dashboard's period.
        if panel["type"] == "stat" && target["instant"] != true {
            query = format!("last_over_time(({query})[24h:1m])");
        }

        let expr = format!("count({query})");
        let one_series = json!([{ "labels": "{}", "value": 1 }]);
        checks.push(json!({ "expr": expr, "eval_time": "30m", "exp_samples": one_series }));
        checks.push(json!({ "expr": expr, "eval_time": "40m", "exp_samples": [] }));
    }

    let until_death = |name| {
        let series = format!(r#"{name}{{status="warning"}}"#);
        json!({ "series": series, "values": "0x30 stale" })
    };
    let series = Vec::from_iter(metrics.iter().map(until_death));
    let test = json!({ "interval": "1m", "input_series": series, "promql_expr_test": checks });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({ "tests": [test] }).to_string()).unwrap();
    let mut promtool = Command::new("promtool");
    promtool.args(["test", "rules"]).arg(file.path());
    succeeded(promtool.output().await.expect("promtool: run tests/setup"));
}

#[tokio::test]
async fn no_request_causes_a_fault_or_an_answer_that_is_not_described() {
    let (database, service) = serve_new_inbox("").await;
    let day: String = database
        .value("select (now() at time zone 'UTC')::date::text")
        .await;
    run_schemathesis(&service, &day).await;
    let commands: i64 = database
        .value("select count(distinct description) from inboxd.events where actor = 'admin'")
        .await;
    assert!(commands >= 3, "only {commands} commands were accepted");
}

#[tokio::test]
async fn the_api_for_many_databases_is_described_too() {
    let shards = Shards::new(2).await;
    let service = shards.inboxd(&["serve", "--init"], "").start();
    shards.wait_for(&service, &BTreeSet::new()).await;
    run_schemathesis(&service, "2027-03-01").await;
}

/// Sends generated requests, and compares the answers with the OpenAPI document.
async fn run_schemathesis(service: &Service, day: &str) {
    const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
                          response_schema_conformance";
    // Names that nobody would guess. Now and then others are tried too.
    let mut config = format!(
        "dictionaries.name.values = ['public.inbox']\ndictionaries.day.values = ['{day}']\n"
    );
    for name in ["name", "day"] {
        config +=
            &format!("parameters.'path.{name}' = {{ dictionary = '{name}', probability = 0.8 }}\n");
    }
    // 503 is a regular answer of `/healthz`, for example after the policy was changed.
    config += "[[operations]]\ninclude-path-regex = 'healthz$'\n\
               checks.not_a_server_error.expected-statuses = ['2xx', '3xx', '4xx', '503']\n";
    // The other operations need the inbox to stay.
    config +=
        "[[operations]]\ninclude-operation-id = 'unmanage_inbox'\nparameters.'path.name' = 'other'";
    std::fs::write(service.folder().join("schemathesis.toml"), config).unwrap();
    let mut schemathesis = Command::new("python3");
    schemathesis
        .args([
            "-m",
            "schemathesis.cli",
            "run",
            &format!("{}/openapi.json", service.url),
        ])
        .args([
            "--checks",
            CHECKS,
            "--max-examples",
            "5",
            "--generation-deterministic",
            "--no-color",
        ])
        .args(["--header", &format!("Authorization: Bearer {ADMIN_TOKEN}")])
        .env("PYTHONPATH", "/var/tmp/inboxd-schemathesis")
        .current_dir(service.folder())
        .kill_on_drop(true);
    // Generating the requests takes minutes of CPU time on a busy machine. This only ends a hang.
    let output = timeout(PATIENCE * 15, schemathesis.output())
        .await
        .expect("it ends")
        .unwrap();
    succeeded(output);
}
