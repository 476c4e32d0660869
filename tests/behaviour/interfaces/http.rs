//! The contract of the HTTP interface.

mod abandoned;
mod access;
mod anonymous;
mod openapi;
mod refusals;
mod runs;

use chrono::{DateTime, Utc};
use reqwest::Response;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use uuid::Uuid;

use crate::support::{
    ADMIN_TOKEN, PATIENCE, Proxy, Service, database, eventually, inboxd, serve_new_inbox,
};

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
async fn the_probes_answer_options_like_get_and_are_never_cached() {
    let (database, service) = serve_new_inbox("observer.interval = '200ms'").await;
    for (status, healthz) in [("healthy", 200), ("failing", 503)] {
        service.wait_for_status(status).await;
        for (path, code) in [("/livez", 200), ("/readyz", 200), ("/healthz", healthz)] {
            for method in ["GET", "HEAD", "OPTIONS"] {
                let response = call(&service, method, path, code).await;
                assert_eq!(response.headers()["cache-control"], "no-store");
            }
        }
        database.execute("drop table if exists inbox").await;
    }
    let refusal = json(call(&service, "POST", "/healthz", 405).await).await;
    assert_eq!(refusal["type"], "urn:inboxd:method-not-allowed");
}

#[tokio::test]
async fn a_partition_on_hold_is_shown_at_once_and_until_its_release() {
    let (database, service) = serve_new_inbox("").await;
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
    call(&service, "PUT", &format!("{hold}?reason=case+4711"), 200).await;
    assert_eq!(today().await["hold"], "case 4711");
    assert_eq!(today().await["removal_at"], Value::Null);
    call(&service, "DELETE", &hold, 204).await;
    call(&service, "DELETE", &hold, 404).await;
    assert_eq!(today().await["hold"], Value::Null);
    assert_eq!(
        database
            .value::<i64>("select count(*) from inboxd.events where actor = 'admin'")
            .await,
        2
    );
}

#[tokio::test]
async fn a_message_is_found_and_forgotten_unless_it_is_in_progress() {
    let (database, service) = serve_new_inbox("").await;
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
    let (database, service) = serve_new_inbox("").await;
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
    let too_long = json!({ "until": in_hours(24 * 400).await });
    put(&service, "/v1/pause", too_long, 400).await;
    let pause = json!({ "until": in_hours(1).await });
    put(&service, "/v1/pause?reason=upgrade", pause, 200).await;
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
async fn errors_are_problems_with_a_stable_type() {
    let (_database, service) = serve_new_inbox("").await;
    let cases = [
        ("GET", "/v1/nothing", 404, "not-found"),
        ("GET", "/v1/events?inbox=other", 404, "not-found"),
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
}

#[tokio::test]
async fn the_answer_to_an_unknown_path_names_the_endpoints_to_try() {
    let (_database, service) = serve_new_inbox("").await;
    let problem = json(call(&service, "GET", "/health", 404).await).await;
    for path in ["/v1/status", "/healthz", "/openapi.json"] {
        assert!(problem["detail"].to_string().contains(path), "{problem}");
    }
}

#[tokio::test]
async fn a_warning_fails_the_health_check_only_if_the_monitor_asks_for_that() {
    let (database, service) = serve_new_inbox("").await;
    let expect = async |status: &str, codes: [u16; 3]| {
        service.wait_for_status(status).await;
        let queries = ["", "?fail_on=failing", "?fail_on=warning"];
        for (query, code) in queries.into_iter().zip(codes) {
            let response = call(&service, "GET", &format!("/healthz{query}"), code).await;
            assert_eq!(json(response).await["status"], status);
        }
    };
    expect("healthy", [200, 200, 200]).await;
    for value in ["healthy", "Warning", ""] {
        call(&service, "GET", &format!("/healthz?fail_on={value}"), 400).await;
    }

    let shorten = ["policy", "--retention", "2d"];
    inboxd(&database, &shorten).run().await.success();
    expect("warning", [200, 200, 503]).await;

    database.execute("drop table inbox").await;
    expect("failing", [503, 503, 503]).await;
}

#[tokio::test]
async fn the_history_has_the_reason_from_the_query_string() {
    let (database, service) = serve_new_inbox("").await;
    let until: DateTime<Utc> = database.value("select now() + interval '1 hour'").await;
    let hold = format!("/v1/inboxes/inbox/partitions/{}/hold", until.date_naive());
    let pause = json!({ "until": until }).to_string();
    let requests = [
        ("PUT", hold.as_str(), ""),
        ("PUT", &hold, "{}"),
        ("DELETE", &hold, ""),
        (
            "PATCH",
            "/v1/inboxes/inbox/policy",
            r#"{"retention": "2d"}"#,
        ),
        ("POST", "/v1/inboxes/inbox/policy/acknowledge", ""),
        ("PUT", "/v1/pause", &pause),
        ("DELETE", "/v1/pause", ""),
        ("POST", "/v1/runs", ""),
    ];
    for (number, (method, path, body)) in requests.into_iter().enumerate() {
        let request = service
            .request(method, &format!("{path}?reason=case+{number}"))
            .header("content-type", "application/json")
            .body(body.to_owned());
        request.send().await.unwrap().error_for_status().unwrap();

        let events = format!("select count(*) from inboxd.events where reason = 'case {number}'");
        assert_eq!(database.value::<i64>(&events).await, 1, "{method} {path}");
    }
}

#[tokio::test]
async fn a_guessed_request_is_answered_with_the_right_form() {
    let (_database, service) = serve_new_inbox("").await;
    let policy = "PATCH /v1/inboxes/inbox/policy";
    for (request, body, form) in [
        ("PUT /v1/pause", json!({ "for": "1h" }), r#"{"until": "#),
        (policy, json!({ "retention": 7 }), r#""36h" or "7d""#),
        (policy, json!({ "ahead": "7d" }), "a number of days"),
        (policy, json!({ "consumer_roles": "a" }), "square brackets"),
        ("GET /v1/plan?days=7d", json!({}), "a whole number"),
        ("GET /v1/runs/last", json!({}), "a whole number"),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let response = service.request(method, path).json(&body).send().await;
        let problem = json(response.unwrap()).await;
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(form), "{detail}");
        assert!(!detail.contains("deserialize"), "{detail}");
    }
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
    service.wait_for_listener().await;

    // One request waits for the scheduler, and one for the database. The response `100 Continue`
    // shows that the service has begun to work on each.
    let mut clients = Vec::new();
    for request in ["POST /v1/runs", "GET /v1/plan"] {
        let address = service.url.trim_start_matches("http://");
        let mut client = TcpStream::connect(address).await.unwrap();
        let head = format!(
            "{request} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {ADMIN_TOKEN}\r\n\
             expect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\n"
        );
        client.write_all(head.as_bytes()).await.unwrap();
        client.read_u8().await.unwrap();
        client.write_all(b"0\r\n\r\n").await.unwrap();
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

/// A connection that stayed open could be closed just as the client sends its next request.
#[tokio::test]
async fn every_response_closes_its_connection_although_the_client_asks_to_keep_it() {
    let (_database, service) = serve_new_inbox("").await;
    for (method, path) in [("GET", "/healthz"), ("GET", "/"), ("POST", "/v1/unknown")] {
        let request = service.request(method, path);
        let response = request.header("connection", "keep-alive").send().await;
        assert_eq!(response.unwrap().headers()["connection"], "close");
    }
}
