//! The contract of the HTTP interface.

mod access;

use std::{collections::BTreeSet, process::Stdio};

use chrono::{DateTime, Utc};
use reqwest::Response;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
    time::timeout,
};
use uuid::Uuid;

use crate::support::{Database, PATIENCE, Proxy, Service, database, eventually, inboxd, succeeded};

async fn start(config: &str) -> (Database, Service) {
    let database = database().await;
    inboxd(&database, &["init"]).run().await.success();
    let service = inboxd(&database, &["serve"]).config(config).start();
    eventually("the service answers", async || {
        service.request("GET", "/livez").send().await.ok()
    })
    .await;
    (database, service)
}

async fn json(response: Response) -> Value {
    response.json().await.unwrap()
}

/// Sends a request and expects a status code.
async fn call(service: &Service, method: &str, path: &str, status: u16) -> Response {
    let response = service.send(method, path).await;
    assert_eq!(response.status(), status, "{method} {path}");
    response
}

async fn get(service: &Service, path: &str) -> Value {
    json(call(service, "GET", path, 200).await).await
}

async fn put(service: &Service, path: &str, body: Value, status: u16) {
    let response = service.request("PUT", path).json(&body).send().await;
    assert_eq!(response.unwrap().status(), status, "PUT {path}");
}

#[tokio::test]
async fn a_day_on_hold_is_shown_at_once_and_until_its_release() {
    let (database, service) = start("").await;
    let day: String = database
        .value("select to_char(now() at time zone 'UTC', 'YYYY-MM-DD')")
        .await;
    let hold = format!("/v1/inboxes/inbox/partitions/{day}/hold");
    let today = async || {
        let partitions = get(&service, "/v1/inboxes/public.inbox/partitions").await;
        partitions["items"][0].clone()
    };
    assert_eq!(
        (today().await["state"].clone(), today().await["day"].clone()),
        (json!("today"), json!(day))
    );
    put(&service, &hold, json!({ "reason": "case 4711" }), 200).await;
    assert_eq!(today().await["hold"], "case 4711");
    assert_eq!(today().await["removal_at"], Value::Null);
    call(&service, "DELETE", &hold, 204).await;
    call(&service, "DELETE", &hold, 404).await;
    assert_eq!(today().await["hold"], Value::Null);
    assert_eq!(
        database
            .value::<i64>("select count(*) from inboxd.events where actor = 'local'")
            .await,
        2
    );
}

#[tokio::test]
async fn a_message_is_found_and_forgotten_unless_it_is_in_progress() {
    let (database, service) = start("").await;
    let id = Uuid::from_u128(1);
    let path = format!("/v1/messages?key={id}");
    call(&service, "GET", &path, 404).await;
    let insert = format!(
        "insert into inbox (message_id, topic) values ('{id}', 'orders') on conflict do nothing"
    );
    database.execute(&insert).await;
    assert_eq!(
        get(&service, &path).await["items"][0]["row"]["topic"],
        "orders"
    );
    call(&service, "DELETE", &path, 400).await;

    let mut redelivery = database.pool.begin().await.unwrap();
    sqlx::raw_sql(sqlx::AssertSqlSafe(insert))
        .execute(&mut *redelivery)
        .await
        .unwrap();
    let problem = json(call(&service, "DELETE", &format!("{path}&reason=replay"), 409).await).await;
    assert_eq!(problem["type"], "urn:inboxd:in-progress");
    redelivery.rollback().await.unwrap();
    // The service's test insert may have the message for a moment.
    let status = eventually("the message is not in progress", async || {
        let response = service
            .send("DELETE", &format!("{path}&reason=replay"))
            .await;
        Some(response.status()).filter(|status| *status != 409)
    });
    assert_eq!(status.await, 204);
    call(&service, "GET", &path, 404).await;
}

#[tokio::test]
async fn a_run_can_be_started_and_followed_and_a_pause_keeps_it_from_working() {
    let (database, service) = start("").await;
    let finished = async || {
        let started = call(&service, "POST", "/v1/runs", 202).await;
        let location = started.headers()["location"].to_str().unwrap().to_owned();
        eventually("the run ends", async || {
            let run = get(&service, &location).await;
            (run["state"] == "finished").then_some(run)
        })
        .await
    };
    finished().await;

    let in_hours = async |hours: i32| -> DateTime<Utc> {
        database
            .value(&format!("select now() + interval '{hours} hours'"))
            .await
    };
    let too_long = json!({ "reason": "upgrade", "until": in_hours(24 * 400).await });
    put(&service, "/v1/pause", too_long, 400).await;
    let pause = json!({ "reason": "upgrade", "until": in_hours(1).await });
    put(&service, "/v1/pause", pause, 200).await;
    let status = get(&service, "/v1/status").await;
    assert_eq!(status["paused"]["reason"], "upgrade");
    let table = database.partition_name(7).await;
    database.execute(&format!("drop table {table}")).await;
    assert_eq!(finished().await["steps"], json!([]));
    let plan = get(&service, "/v1/plan").await;
    assert_eq!(
        (&plan["steps"][0]["action"], &plan["steps"][1]["partition"]),
        (&json!("create"), &Value::Null),
        "{plan}"
    );

    call(&service, "DELETE", "/v1/pause", 204).await;
    database.wait_for_table(&table).await;
    let runs = eventually("the run has stored its steps", async || {
        let runs = get(&service, "/v1/runs").await;
        (runs["items"][0]["state"] == "finished").then_some(runs)
    })
    .await;
    assert_eq!(runs["items"][0]["steps"][0]["outcome"], "done", "{runs}");
}

#[tokio::test]
async fn errors_are_problems_with_a_stable_type_and_the_description_is_complete() {
    let (_database, service) = start("").await;
    let cases = [
        ("GET", "/v1/nothing", 404, "not-found"),
        ("GET", "/v1/inboxes/other", 404, "not-found"),
        ("GET", "/v1/messages?key=1", 400, "invalid-request"),
        ("GET", "/v1/runs/x", 400, "invalid-request"),
        ("PATCH", "/v1/status", 405, "method-not-allowed"),
        ("PUT", "/v1/pause", 415, "invalid-request"),
    ];
    for (method, path, status, kind) in cases {
        let response = call(&service, method, path, status).await;
        assert_eq!(
            response.headers()["content-type"],
            "application/problem+json",
            "{method} {path}"
        );
        let problem = json(response).await;
        assert_eq!(
            (&problem["type"], &problem["status"]),
            (&json!(format!("urn:inboxd:{kind}")), &json!(status))
        );
    }
    let document = get(&service, "/openapi.json").await;
    assert_eq!(
        document["openapi"].as_str().unwrap().split('.').next(),
        Some("3")
    );
    assert_eq!(
        document["paths"].as_object().unwrap().len(),
        16,
        "{:?}",
        document["paths"]
    );
}

#[tokio::test]
async fn the_metrics_are_well_formed_and_include_those_of_the_alerts_and_the_dashboard() {
    let (_database, service) = start("").await;
    let metrics = eventually("duplicates are counted", async || {
        let metrics = call(&service, "GET", "/metrics", 200)
            .await
            .text()
            .await
            .unwrap();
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
        include_str!("../../../deploy/alerts.yml"),
        include_str!("../../../deploy/dashboard.json"),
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
async fn no_request_causes_a_fault_or_an_answer_that_is_not_described() {
    let (database, service) = start("").await;
    let day: String = database
        .value("select (now() at time zone 'UTC')::date::text")
        .await;
    run_schemathesis(&service, &day).await;
    let commands: i64 = database
        .value("select count(distinct description) from inboxd.events where actor = 'local'")
        .await;
    assert!(commands >= 3, "only {commands} commands were accepted");
}

/// Sends generated requests, and compares the answers with the OpenAPI document.
pub(crate) async fn run_schemathesis(service: &Service, day: &str) {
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
        .env("PYTHONPATH", "/var/tmp/inboxd-schemathesis")
        .current_dir(service.folder())
        .kill_on_drop(true);
    let output = timeout(PATIENCE * 3, schemathesis.output())
        .await
        .expect("it ends")
        .unwrap();
    succeeded(output);
}

#[tokio::test]
async fn a_request_that_a_shutdown_interrupts_gets_503() {
    let database = database().await;
    let silent = Proxy::start(database.options.get_port()).await;
    silent.mute();
    let url = format!(
        "postgres://app@127.0.0.1:{}/app?connect_timeout=60",
        silent.port
    );
    let service = inboxd(&database, &["serve"])
        .env("DATABASE_URL", url)
        .start();
    eventually("the service answers", async || {
        service.request("GET", "/livez").send().await.ok()
    })
    .await;

    // One request waits for the scheduler, and one for the database. Each is sent right behind a
    // probe, whose response shows that the service has received both.
    let mut clients = Vec::new();
    for request in ["POST /v1/runs", "GET /v1/plan"] {
        let address = service.url.trim_start_matches("http://");
        let mut client = TcpStream::connect(address).await.unwrap();
        let rest = "HTTP/1.1\r\nhost: localhost\r\n\r\n";
        let both = format!("GET /livez {rest}{request} {rest}");
        client.write_all(both.as_bytes()).await.unwrap();
        client.read_u8().await.unwrap();
        clients.push(client);
    }
    service.signal("TERM");

    for mut client in clients {
        let mut text = String::new();
        let end = timeout(PATIENCE, client.read_to_string(&mut text)).await;
        end.unwrap().unwrap();
        for expected in ["HTTP/1.1 503", "urn:inboxd:unavailable", "is shutting down"] {
            assert!(text.contains(expected), "{text}");
        }
    }
}
