//! A post that the webhook's receiver does not get is a warning of the process that has sent it.

use std::{
    io::Read,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Router,
    extract::Request,
    http::{StatusCode, request::Parts},
    response::{AppendHeaders, IntoResponse},
};
use chrono::TimeDelta;
use rustls::{
    crypto::ring,
    pki_types::PrivatePkcs8KeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::{
    net::TcpListener,
    sync::RwLock,
    time::{Instant, sleep},
};

use super::webhook::{BREAK, CURE};
use crate::support::{Service, eventually, free_port, scenario::Scenario, shards::Shards};

const SECRET: &str = "hunter2";
const STRICT: &str = "/healthz?fail_on=warning";
const HEALTHY_IS_POSTED: &str = "select from inboxd.webhooks where verdict = 'healthy'";

/// A status code, and the headers of a response.
type Answer = (u16, &'static [(&'static str, &'static str)]);

/// A failure after which the next attempt comes in a minute, without the quick retries.
const DOWN: Answer = (404, &[("retry-after", "1")]);

/// A receiver whose answer can be changed. The path `/moved` always answers 200.
struct Endpoint {
    url: String,
    answer: Arc<Mutex<Answer>>,
    received: Arc<Mutex<Vec<Received>>>,
    /// Its write lock delays the answers.
    gate: Arc<RwLock<()>>,
}

#[derive(Clone)]
struct Received {
    at: Instant,
    head: Parts,
    body: String,
}

impl Endpoint {
    async fn answering(answer: Answer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Self {
            url: secret_url("http", listener.local_addr().unwrap()),
            answer: Arc::new(Mutex::new(answer)),
            received: Arc::default(),
            gate: Arc::default(),
        };

        let (answer, received) = (endpoint.answer.clone(), endpoint.received.clone());
        let gate = endpoint.gate.clone();
        let respond = async move |request: Request| {
            let (at, (head, body)) = (Instant::now(), request.into_parts());
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
            let body = String::from_utf8(body.into()).unwrap();
            let (code, headers) = match head.uri.path() {
                "/moved" => (200, &[][..]),
                _ => *answer.lock().unwrap(),
            };
            // Error pages often repeat the path.
            let page = head.uri.to_string();
            received.lock().unwrap().push(Received { at, head, body });
            drop(gate.read().await);
            let code = StatusCode::from_u16(code).unwrap();
            (code, AppendHeaders(headers.to_vec()), page).into_response()
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
        endpoint
    }

    fn fail(&self) {
        *self.answer.lock().unwrap() = DOWN;
    }

    fn repair(&self) {
        *self.answer.lock().unwrap() = (204, &[]);
    }

    fn received(&self) -> Vec<Received> {
        self.received.lock().unwrap().clone()
    }
}

fn secret_url(scheme: &str, host: impl std::fmt::Display) -> String {
    format!("{scheme}://user:{SECRET}@{host}/hook/{SECRET}?token={SECRET}")
}

fn config(url: &str) -> String {
    format!("observer.interval = '1s'\nwebhook.url = '{url}'")
}

fn serve(scenario: &Scenario, url: &str) -> Service {
    let program = scenario.inboxd(&["serve"]).env("INBOXD_LOG", "trace");
    program.config(&config(url)).start()
}

/// A service whose posts go to `proxy` instead.
fn serve_through(scenario: &Scenario, role: &str, url: &str, proxy: &Endpoint) -> Service {
    let program = scenario.inboxd_as(role, &["serve"]).config(&config(url));
    program
        .env("HTTP_PROXY", &proxy.url)
        .env("NO_PROXY", "example.org")
        .start()
}

async fn text(service: &Service, path: &str) -> String {
    service.send("GET", path).await.text().await.unwrap()
}

/// Returns the body of the strict probe, which must have this code within two minutes.
async fn wait_for_probe(service: &Service, code: u16) -> String {
    let deadline = Instant::now() + Duration::from_secs(120);
    while Instant::now() < deadline {
        if let Ok(response) = service.request("GET", STRICT).send().await
            && response.status() == code
        {
            return response.text().await.unwrap();
        }
        sleep(Duration::from_millis(500)).await;
    }
    panic!("no {code}: {}", text(service, STRICT).await);
}

/// Waits for the warning, which names the cause in every view, and the URL in none.
async fn expect_warning(service: &Service, cause: &str) {
    let health = wait_for_probe(service, 503).await;
    assert!(health.contains(cause), "{cause} in {health}");
    assert_eq!(service.send("GET", "/healthz").await.status(), 200);

    eventually("the log line", async || {
        service.log().contains(cause).then_some(())
    })
    .await;
    assert!(!service.log().contains(SECRET), "{cause}");
    for (path, expected) in [
        ("/healthz", cause),
        ("/v1/status", r#""kind":"webhook""#),
        ("/", cause),
        ("/metrics", r#"inboxd_problems{severity="warning"} 1"#),
    ] {
        let text = text(service, path).await;
        assert!(text.contains(expected), "{expected} in {text}");
        assert!(!text.contains(SECRET), "{text}");
    }
}

async fn assert_not_in_the_history(scenario: &Scenario) {
    let stored = "select (select count(*) from inboxd.problems)
                       + (select count(*) from inboxd.events where kind ^@ 'problem')";
    assert_eq!(scenario.admin.value::<i64>(stored).await, 0);
}

#[tokio::test]
async fn another_replica_takes_a_failed_post_over_and_does_not_warn() {
    let scenario = Scenario::inbox().await;
    let endpoint = Endpoint::answering((429, &[("retry-after", "600")])).await;
    let poster = serve(&scenario, &endpoint.url);
    expect_warning(&poster, "429 Too Many Requests").await;

    endpoint.repair();
    let other = serve(&scenario, &endpoint.url);
    scenario.wait_for(HEALTHY_IS_POSTED).await;
    for service in [&other, &other, &other, &poster] {
        let now = scenario.server.clock.now();
        service.status_after("/observed_at", now).await;
    }
    assert_eq!(other.send("GET", STRICT).await.status(), 200);
    assert_eq!(poster.send("GET", STRICT).await.status(), 503);
    assert_not_in_the_history(&scenario).await;

    let [_failed, post] = &endpoint.received()[..] else {
        panic!("Retry-After has not ended the retries");
    };
    let agent = concat!("inboxd/", env!("CARGO_PKG_VERSION"));
    assert_eq!(post.head.headers["user-agent"], agent);
}

#[tokio::test]
async fn a_post_that_fails_after_another_replica_has_delivered_it_is_not_repeated() {
    let scenario = Scenario::inbox().await;
    let endpoint = Endpoint::answering((200, &[])).await;
    let proxy = Endpoint::answering((200, &[])).await;
    let cut_off = serve_through(&scenario, "postgres", &endpoint.url, &proxy);
    scenario.wait_for(HEALTHY_IS_POSTED).await;
    let other = serve(&scenario, &endpoint.url);
    other.wait_for_status("healthy").await;

    let delay = proxy.gate.write().await;
    proxy.fail();
    scenario.app.execute(BREAK).await;
    eventually("the post", async || proxy.received().get(1).cloned()).await;
    // The replica can win the lock again when it renews its connection.
    let end_lock =
        "select pg_terminate_backend(pid) from pg_locks join pg_stat_activity using (pid)
        where locktype = 'advisory' and mode = 'ShareLock' and usename = 'postgres'";
    eventually("the other replica posts", async || {
        scenario.admin.execute(end_lock).await;
        endpoint.received().pop()
    })
    .await;
    scenario
        .wait_for("select from inboxd.webhooks where verdict ^@ 'failing'")
        .await;

    drop(delay);
    eventually("the failure", async || {
        cut_off.log().contains("could not post").then_some(())
    })
    .await;
    for service in [&cut_off, &cut_off, &other, &other, &other] {
        let now = scenario.server.clock.now();
        service.status_after("/observed_at", now).await;
    }
    assert_eq!(endpoint.received().len(), 1);
}

#[tokio::test]
async fn a_redirect_that_keeps_the_body_is_followed_without_revealing_the_url() {
    let scenario = Scenario::inbox().await;
    for code in [307, 308] {
        let endpoint = Endpoint::answering((code, &[("location", "/moved")])).await;
        let _service = serve(&scenario, &endpoint.url);
        let second_request = async || endpoint.received().get(1).cloned();
        let Received { head, body, .. } = eventually("the redirected post", second_request).await;

        assert_eq!(head.method, "POST");
        assert!(body.contains(r#""status":"healthy""#), "{body}");
        assert!(!format!("{head:?}").contains(SECRET), "{head:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn ten_databases_get_one_first_post_and_a_restart_gets_none() {
    let shards = Shards::new(10).await;
    let endpoint = Endpoint::answering((200, &[])).await;
    shards.inboxd(&["init"], "").run().await.success();

    for _start_and_restart in 0..2 {
        let service = shards.inboxd(&["serve"], &config(&endpoint.url)).start();
        shards.wait_for(&service, &[].into()).await;
        shards.databases[0]
            .wait_for("select from inboxd.webhooks")
            .await;
        let later = shards.servers[0].clock.now() + TimeDelta::seconds(3);
        for name in ["shard_000", "shard_009"] {
            let pointer = format!("/databases/{name}/observed_at");
            service.status_after(&pointer, later).await;
        }
    }

    let bodies = Vec::from_iter(endpoint.received().into_iter().map(|post| post.body));
    assert_eq!(bodies.len(), 1, "{bodies:?}");
    assert!(bodies[0].contains(r#""database":"shard_000""#));
}

/// Starts a TLS server whose certificate no client accepts, and returns its URL.
#[expect(deprecated, reason = "Cargo.toml says why ring stays")]
fn start_untrusted_server() -> String {
    // Any 32 bytes after this header are an Ed25519 key.
    let header = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let key = PrivatePkcs8KeyDer::from([&header[..], &[7; 32]].concat());
    let key = ring::sign::any_eddsa_type(&key).unwrap();
    let identity = CertifiedKey::new(vec![b"no certificate".to_vec().into()], key);
    let config = rustls::ServerConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = secret_url("https", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(config.clone().into()).unwrap();
            let _refused = rustls::StreamOwned::new(connection, socket).read(&mut [0]);
        }
    });
    url
}

/// After the warning, the receiver works again. Its next post comes after `wait`, and is the last.
async fn warn_and_recover(scenario: &Scenario, answer: Answer, cause: &str, wait: Duration) {
    let endpoint = Endpoint::answering(answer).await;
    let service = serve(scenario, &endpoint.url);
    expect_warning(&service, cause).await;
    let failed = endpoint.received().len();
    endpoint.repair();

    wait_for_probe(&service, 200).await;
    let later = scenario.server.clock.now() + TimeDelta::seconds(3);
    service.status_after("/observed_at", later).await;
    let received = endpoint.received();
    let [last_failed, delivered] = &received[failed - 1..] else {
        panic!("{cause}: {} posts after {failed}", received.len());
    };
    assert!(delivered.at - last_failed.at >= wait, "{cause}");
    assert!(delivered.body.contains(r#""problems":[]"#), "{cause}");
}

#[tokio::test]
#[ignore = "slow"]
async fn each_failure_of_the_receiver_is_a_warning_until_a_post_arrives() {
    let scenario = Scenario::inbox().await;
    let recover = async |answer, cause, seconds| {
        warn_and_recover(&scenario, answer, cause, Duration::from_secs(seconds)).await;
    };
    let warn = async |url: String, cause| expect_warning(&serve(&scenario, &url), cause).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plain = Endpoint::answering((200, &[])).await;
    let circle = Endpoint::answering((307, &[("location", "/again")])).await;
    let closed = format!("127.0.0.1:{}", free_port());

    // These cases mostly wait, so they share one of the test threads.
    tokio::join!(
        recover((302, &[("location", "/moved")]), "302 Found", 60),
        recover((404, &[]), "404 Not Found", 60),
        recover((429, &[("retry-after", "75")]), "429 Too Many", 75),
        recover((503, &[("retry-after", "0")]), "503 Service", 60),
        warn(secret_url("http", closed), "connection refused"),
        warn(
            secret_url("http", silent.local_addr().unwrap()),
            "not answer"
        ),
        warn(plain.url.replace("http:", "https:"), "TLS handshake"),
        warn(start_untrusted_server(), "certificate is not trusted"),
        warn(circle.url.clone(), "too often"),
    );
    assert_not_in_the_history(&scenario).await;
}

#[tokio::test]
async fn a_restart_does_not_forget_a_failed_post() {
    let scenario = Scenario::inbox().await;
    let endpoint = Endpoint::answering((200, &[])).await;
    let service = serve(&scenario, &endpoint.url);
    scenario.wait_for(HEALTHY_IS_POSTED).await;
    endpoint.fail();
    scenario.app.execute(BREAK).await;
    scenario
        .wait_for("select from inboxd.webhooks where verdict <> 'healthy'")
        .await;
    scenario.app.execute(CURE).await;
    drop(service);

    expect_warning(&serve(&scenario, &endpoint.url), "404 Not Found").await;
    endpoint.repair();
    let _service = serve(&scenario, &endpoint.url);
    scenario.wait_for(HEALTHY_IS_POSTED).await;
}

async fn a_receiver_that_returns_gets_the_current_status_from_each_replica(outage: Duration) {
    let scenario = Scenario::inbox().await;
    let endpoint = Endpoint::answering(DOWN).await;
    scenario.app.execute(BREAK).await;
    let replicas = [(); 2].map(|()| serve(&scenario, &endpoint.url));
    eventually("both replicas have failed", async || {
        endpoint.received().get(1).cloned()
    })
    .await;
    scenario.app.execute(CURE).await;
    sleep(outage).await;

    endpoint.repair();
    let failed = endpoint.received().len();
    for replica in &replicas {
        wait_for_probe(replica, 200).await;
    }
    let later = scenario.server.clock.now() + TimeDelta::seconds(3);
    for replica in &replicas {
        replica.status_after("/observed_at", later).await;
    }
    let delivered = endpoint.received().split_off(failed);
    assert!((1..=2).contains(&delivered.len()), "{}", delivered.len());
    for post in delivered {
        assert!(post.body.contains(r#""problems":[]"#), "{}", post.body);
    }
}

async fn a_replica_that_is_cut_off_makes_the_other_post_only_once(outage: Duration) {
    let scenario = Scenario::inbox().await;
    let endpoint = Endpoint::answering((200, &[])).await;
    let proxy = Endpoint::answering((200, &[])).await;
    let _cut_off = serve_through(&scenario, "app", &endpoint.url, &proxy);
    scenario.wait_for(HEALTHY_IS_POSTED).await;
    let other = serve(&scenario, &endpoint.url);
    other.wait_for_status("healthy").await;

    proxy.fail();
    scenario.app.execute(BREAK).await;
    let post = eventually("the other replica posts", async || {
        endpoint.received().pop()
    })
    .await;
    assert!(post.body.contains(r#""status":"failing""#), "{}", post.body);
    sleep(outage).await;
    eventually("a second failure", async || {
        proxy.received().get(2).cloned()
    })
    .await;
    assert_eq!(endpoint.received().len(), 1);
}

/// `OUTAGE_SECONDS=300` runs it at full length.
#[tokio::test]
#[ignore = "slow"]
async fn two_replicas_do_not_repeat_their_posts_because_of_an_outage() {
    let seconds = std::env::var("OUTAGE_SECONDS").map_or(75, |text| text.parse().unwrap());
    let outage = Duration::from_secs(seconds);
    tokio::join!(
        a_receiver_that_returns_gets_the_current_status_from_each_replica(outage),
        a_replica_that_is_cut_off_makes_the_other_post_only_once(outage),
    );
}
