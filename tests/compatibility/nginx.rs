//! The service behind a real nginx on the same host.

use std::process::Command;

use serde_json::json;

use crate::{
    browser::run_browser,
    support::{
        ADMIN_TOKEN, Process, Service, free_port,
        scenario::{Scenario, message_id},
    },
};

const DEFAULT_LOCATION: &str = "location / { proxy_pass http://127.0.0.1:8087; }";

/// Starts nginx with this `location`, and sends all further requests to the service through it.
fn put_behind_nginx(service: &mut Service, location: &str) -> Process {
    let (port, folder) = (free_port(), tempfile::tempdir().unwrap());
    let location = location.replace("http://127.0.0.1:8087", &service.url);
    let temporary_paths = ["client_body", "proxy", "fastcgi", "scgi", "uwsgi"]
        .map(|module| format!("{module}_temp_path {module};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
         http {{
           access_log off; {temporary_paths}
           server {{ listen 127.0.0.1:{port}; {location} }}
         }}"
    );
    std::fs::write(folder.path().join("nginx.conf"), config).unwrap();
    service.url = format!("http://127.0.0.1:{port}");

    let mut nginx = Command::new("/usr/sbin/nginx");
    nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]);
    Process::start(nginx.arg(folder.path()), folder, port)
}

#[tokio::test]
async fn behind_a_plain_proxy_pass_only_a_client_with_a_token_makes_changes() {
    let scenario = Scenario::inbox().await;
    for (program, codes, retention) in [
        (
            scenario.inboxd(&["serve"]).without_token(),
            [403, 403],
            "7days",
        ),
        (scenario.inboxd(&["serve"]), [200, 202], "1day"),
    ] {
        let mut service = program.start();
        let _nginx = put_behind_nginx(&mut service, DEFAULT_LOCATION);
        service.wait_for_status("healthy").await;

        let change = service
            .request("PATCH", "/v1/inboxes/inbox/policy")
            .json(&json!({ "retention": "1d", "removal_delay": "0s" }));
        let change = change.send().await.unwrap();
        let run = service.send("POST", "/v1/runs").await;
        assert_eq!([change.status(), run.status()], codes);
        let policies = scenario.ok(&["policy", "--json"]).await.json();
        assert_eq!(policies[0]["retention"], retention);
    }
}

#[tokio::test]
async fn behind_a_plain_proxy_pass_nobody_reads_messages_or_the_history_without_a_token() {
    let scenario = Scenario::inbox().await;
    let mut service = scenario.inboxd(&["serve"]).without_token().start();
    let _nginx = put_behind_nginx(&mut service, DEFAULT_LOCATION);
    let status = service.wait_for_status("healthy").await;
    assert_eq!(status["events"], json!([]));

    let key = message_id(1).to_string();
    for path in [&format!("/v1/messages?key={key}"), "/v1/events", "/v1/runs"] {
        assert_eq!(service.send("GET", path).await.status(), 403, "{path}");
    }
    run_browser("anonymous.mjs", &[&service.url, &key]).await;
}

#[tokio::test]
async fn the_buttons_work_through_nginx_with_the_lines_of_the_guide() {
    let guide = include_str!("../../docs/http-api.md");
    let (_, rest) = guide.split_once("```nginx").unwrap();
    let (location, _) = rest.split_once("```").unwrap();

    let read_token = "a-token-that-reads";
    let scenario = Scenario::inbox().await;
    let program = scenario.inboxd(&["serve"]);
    let mut service = program.env("INBOXD_READ_TOKEN", read_token).start();
    let _nginx = put_behind_nginx(&mut service, location);
    service.wait_for_status("healthy").await;

    let url = service.url.replace("127.0.0.1", "inboxd.test");
    run_browser("login.mjs", &[&url, read_token, ADMIN_TOKEN]).await;
}

#[tokio::test]
async fn redirects_and_a_token_from_the_proxy_work_under_a_path() {
    let scenario = Scenario::inbox().await;
    let program = scenario.inboxd(&["serve"]).without_token();
    let mut service = program
        .env("INBOXD_ADMIN_TOKEN", "known-only-to-the-proxy")
        .config("databases.a.variable = 'DATABASE_URL'")
        .start();
    let location = r#"location /inboxd/ {
        proxy_pass http://127.0.0.1:8087/;
        proxy_redirect / /inboxd/;
        proxy_set_header Authorization "Bearer known-only-to-the-proxy";
    }
    location /plain/ { proxy_pass http://127.0.0.1:8087/; }"#;
    service.wait_for_listener().await;
    let _nginx = put_behind_nginx(&mut service, location);

    let page = service.send("GET", "/plain/databases/a").await;
    assert_eq!(page.url().path(), "/plain/databases/a/");

    let started = service.send("POST", "/inboxd/databases/a/v1/runs").await;
    let run = started.headers()["location"].to_str().unwrap();
    let run = service
        .send("GET", run.trim_start_matches(&service.url))
        .await;
    assert_eq!(run.status(), 200);
}
