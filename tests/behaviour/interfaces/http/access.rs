//! Tokens, requests from other hosts, and clients that hold connections open.

use super::*;
use crate::support::scenario::Scenario;

#[tokio::test]
async fn tokens_decide_who_reads_and_who_changes() {
    let config = "[http]\nread_tokens = [{ name = 'grafana', variable = 'READ' }]\n\
                  admin_tokens = [{ name = 'ops', variable = 'ADMIN' }]";
    let database = database().await;
    inboxd(&database, &["init"]).run().await.success();
    let (reader, admin) = ("a-token-that-reads", "a-token-that-changes");
    let service = inboxd(&database, &["serve"])
        .without_token()
        .config(config)
        .env("READ", reader)
        .env("ADMIN", admin)
        .start();
    eventually("the service answers", async || {
        service.request("GET", "/livez").send().await.ok()
    })
    .await;

    for path in [
        "/livez",
        "/readyz",
        "/healthz",
        "/metrics",
        "/openapi.json",
        "/page.css",
    ] {
        call(&service, "GET", &format!("{path}?monitor=1"), 200).await;
    }
    for (method, path) in [
        ("GET", "/"),
        ("GET", "/v1/status"),
        ("GET", "/v1/plan"),
        ("GET", "/history"),
        ("GET", "/message?key=1"),
        ("POST", "/v1/runs"),
    ] {
        let response = call(&service, method, path, 401).await;
        assert!(response.headers().contains_key("www-authenticate"));
    }
    let status = async |method: &str, path: &str, token: &str| {
        let response = service
            .request(method, path)
            .bearer_auth(token)
            .send()
            .await
            .unwrap();
        response.status().as_u16()
    };
    assert_eq!(status("GET", "/v1/status", "a-token-that-readz").await, 401);
    assert_eq!(status("GET", "/v1/status", reader).await, 200);
    assert_eq!(status("POST", "/v1/runs", reader).await, 403);
    assert_eq!(status("POST", "/v1/runs", admin).await, 202);
    // A browser sends the token as a password, also with requests that other sites cause.
    let page = service
        .request("GET", "/")
        .basic_auth("anyone", Some(admin))
        .send()
        .await
        .unwrap();
    assert!(page.status().is_success());
    let foreign = service
        .request("POST", "/v1/runs")
        .basic_auth("", Some(admin))
        .header("origin", "https://example.org");
    assert_eq!(foreign.send().await.unwrap().status().as_u16(), 403);
}

#[tokio::test]
async fn the_file_of_a_token_is_read_for_each_request() {
    let database = database().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    std::fs::write(&file, "the-first-of-two-tokens\n").unwrap();
    let config = format!("http.read_tokens = [{{ name = 'grafana', file = {file:?} }}]");
    let service = inboxd(&database, &["serve", "--init"])
        .without_token()
        .config(&config)
        .start();
    eventually("the service answers", async || {
        service.request("GET", "/livez").send().await.ok()
    })
    .await;
    let status = async |token: &str| {
        let request = service
            .request("GET", "/v1/status")
            .basic_auth("", Some(token));
        request.send().await.unwrap().status()
    };

    assert_eq!(status("the-first-of-two-tokens").await, 200);

    std::fs::write(&file, "the-second-of-two-tokens").unwrap();
    assert_eq!(status("the-first-of-two-tokens").await, 401);
    assert_eq!(status("the-second-of-two-tokens").await, 200);

    std::fs::write(&file, "").unwrap();
    assert_eq!(status("").await, 401, "the file is empty");

    std::fs::remove_file(&file).unwrap();
    assert_eq!(status("").await, 401, "the file is missing");
}

async fn serve_without_token() -> Service {
    let program = inboxd(&database().await, &["serve", "--init"]);
    let service = program.without_token().start();
    service.wait_for_status("healthy").await;
    service
}

#[tokio::test]
async fn without_tokens_a_local_client_only_reads_and_is_told_how_to_make_changes() {
    let service = serve_without_token().await;
    let refusal = json(call(&service, "POST", "/v1/runs", 403).await).await;
    for part in ["INBOXD_ADMIN_TOKEN", "Readers will then", "command line"] {
        assert!(refusal["detail"].to_string().contains(part), "{refusal}");
    }

    let page = call(&service, "GET", "/", 200).await.text().await.unwrap();
    assert!(page.contains("the buttons need an admin token"), "{page}");
    assert!(!page.contains("data-request"), "{page}");
}

#[tokio::test]
async fn without_tokens_a_name_that_leads_here_gives_no_access() {
    let service = serve_without_token().await;
    let renamed = service
        .request("GET", "/v1/status")
        .header("host", "evil.example.org:8087")
        .send()
        .await
        .unwrap();
    assert_eq!(renamed.status().as_u16(), 403);
}

#[tokio::test]
async fn without_tokens_a_reverse_proxy_on_this_host_gives_no_access() {
    let service = serve_without_token().await;
    for header in [
        "x-forwarded-for",
        "x-forwarded-host",
        "forwarded",
        "x-real-ip",
        "via",
    ] {
        let request = service
            .request("GET", "/v1/status")
            .header(header, "203.0.113.7");
        assert_eq!(request.send().await.unwrap().status(), 403, "{header}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn more_slow_clients_than_file_descriptors_stop_neither_probes_nor_runs() {
    let scenario = Scenario::inbox().await;
    let service = scenario.inboxd(&["serve"]).limit_files(128).start();
    service.wait_for_status("healthy").await;
    let half_a_body = format!(
        "PUT /v1/pause HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {ADMIN_TOKEN}\r\n\
         content-type: application/json\r\ncontent-length: 99\r\n\r\n{{"
    );
    let mut clients = Vec::new();
    for request in ["", "GET /livez HTTP/1.1\r\nhost", &half_a_body] {
        for _ in 0..140 {
            clients.push(send_part(&service, request).await);
        }
        call(&service, "GET", "/livez", 200).await;
    }
    scenario.skip_days(1);
    scenario
        .wait_for("select from pg_class where relname = 'inbox_2027_03_09'")
        .await;
    assert!(!service.log().contains("WARN"), "{}", service.log());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_client_that_never_ends_its_headers_is_disconnected() {
    let (_database, service) = serve_new_inbox("").await;
    let mut client = send_part(&service, "GET /livez HTTP/1.1\r\nhost").await;
    assert!(
        timeout(PATIENCE, client.read_to_end(&mut Vec::new()))
            .await
            .is_ok()
    );
}

async fn send_part(service: &Service, request: &str) -> TcpStream {
    let mut client = TcpStream::connect(service.url.trim_start_matches("http://"))
        .await
        .unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    client
}
