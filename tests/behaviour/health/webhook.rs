//! The webhook gets a first post, and then each change of the health status once.

use std::time::Duration;

use serde_json::Value;
use tokio::sync::mpsc;

use crate::support::{
    Database, PATIENCE, Proxy, ServerSide, Service, free_port, inboxd, scenario::Scenario,
};

/// It concerns only tomorrow, so a test insert at that moment causes no post of its own.
pub(super) const BREAK: &str = "create unique index mine on inbox_2027_03_02 (topic)";
pub(super) const CURE: &str = "drop index mine";

pub(crate) struct Receiver {
    pub(crate) config: String,
    messages: mpsc::UnboundedReceiver<Value>,
}

impl Receiver {
    pub(crate) async fn start() -> Self {
        let (sender, messages) = mpsc::unbounded_channel();
        let receive =
            async move |axum::Json(message): axum::Json<Value>| sender.send(message).unwrap();
        let router = axum::Router::new().route("/hook", axum::routing::post(receive));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = format!(
            "observer.interval = '200ms'\nwebhook.url = 'http://{}/hook'",
            listener.local_addr().unwrap()
        );
        tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
        Self { config, messages }
    }

    /// The configuration with another interval of health checks.
    pub(super) fn config_with_interval(&self, interval: &str) -> String {
        self.config.replace("200ms", interval)
    }

    fn serve(&self, scenario: &Scenario) -> Service {
        scenario.inboxd(&["serve"]).config(&self.config).start()
    }

    /// The next message is this health status. All services then have it, and have had time to post
    /// it.
    pub(crate) async fn expect(&mut self, status: &str, services: &[Service]) -> Value {
        let message = tokio::time::timeout(PATIENCE, self.messages.recv()).await;
        let message = message.unwrap().unwrap();
        assert_eq!(message["status"], status, "{message}");
        for service in services {
            service.wait_for_status(status).await;
        }
        message
    }

    /// Skips messages until one has this health status. It must come within the promised time.
    pub(crate) async fn wait_for(&mut self, status: &str) -> Value {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(90);
        loop {
            let message = tokio::time::timeout_at(deadline, self.messages.recv()).await;
            let message = message.expect(status).unwrap();
            if message["status"] == status {
                return message;
            }
        }
    }

    /// Skips messages until one has a problem of this kind, and returns that problem.
    pub(crate) async fn problem_of_kind(&mut self, kind: &str) -> Value {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let message = tokio::time::timeout_at(deadline, self.messages.recv()).await;
            let message = message.expect(kind).unwrap();
            let problems = message["problems"].as_array().unwrap();
            if let Some(problem) = problems.iter().find(|problem| problem["kind"] == kind) {
                return problem.clone();
            }
        }
    }
}

pub(super) async fn wait_until_stored(scenario: &Scenario, status: &str) {
    let stored = format!("select from inboxd.webhooks where verdict ^@ '{status}'");
    scenario.wait_for(&stored).await;
}

#[tokio::test]
async fn two_replicas_post_each_change_once_also_an_outage_of_the_database() {
    let (scenario, mut receiver) = (Scenario::inbox().await, Receiver::start().await);
    let services = [receiver.serve(&scenario), receiver.serve(&scenario)];
    scenario
        .wait_for(
            "select from pg_stat_activity where usename = 'app' and query ~ 'd.webhooks' offset 1",
        )
        .await;
    receiver.expect("healthy", &services).await;

    scenario.app.execute(BREAK).await;
    let text = receiver.expect("failing", &services).await["text"].to_string();
    let expected =
        "failing\\n• inbox: an additional unique index can reject new messages, since Mon 1 Mar";
    assert!(text.contains(expected), "{text}");
    scenario.app.execute(CURE).await;
    receiver.expect("healthy", &services).await;
    wait_until_stored(&scenario, "healthy").await;

    scenario.server.stop();
    receiver.expect("failing", &services).await;
    scenario.server.resume();
    receiver.expect("healthy", &services).await;

    // Any second all-clear would come before this.
    scenario.app.execute(BREAK).await;
    receiver.expect("failing", &services).await;
}

#[tokio::test]
async fn a_restart_repeats_no_alarm_and_posts_the_all_clear() {
    let (scenario, mut receiver) = (Scenario::inbox().await, Receiver::start().await);
    scenario.app.execute(BREAK).await;
    let first = receiver.serve(&scenario);
    receiver.expect("failing", &[]).await;
    wait_until_stored(&scenario, "failing").await;
    drop(first);

    let second = receiver.serve(&scenario);
    for _ in 0..3 {
        second
            .status_after("/observed_at", scenario.server.clock.now())
            .await;
    }
    drop(second);
    scenario.app.execute(CURE).await;
    let _third = receiver.serve(&scenario);
    receiver.expect("healthy", &[]).await;
}

/// Starts a service with the default interval of health checks, and waits until some service has
/// the webhook's lock.
async fn serve_by_default(scenario: &Scenario, receiver: &Receiver, port: u16) -> Service {
    let database = Database::on_port(port, "postgres").as_role("app");
    let program = inboxd(&database, &["serve"]).clock(&scenario.server.clock);
    let service = program.config(&receiver.config_with_interval("5s")).start();
    service.wait_for_status("healthy").await;
    // By the end of its next check, the service has tried the lock.
    service
        .status_after("/observed_at", scenario.server.clock.now())
        .await;
    scenario
        .wait_for("select from pg_locks where locktype = 'advisory' and mode = 'ShareLock'")
        .await;
    service
}

async fn after_an_abandoned_session() {
    let (scenario, mut receiver) = (Scenario::inbox().await, Receiver::start().await);
    let proxy = Proxy::start(scenario.server.port).await;
    let _service = serve_by_default(&scenario, &receiver, proxy.port).await;
    // If new connections worked, the service could end its old session itself.
    proxy.redirect(free_port());
    proxy.silence(ServerSide::Open);
    receiver.wait_for("failing").await;
    proxy.redirect(scenario.server.port);
    receiver.wait_for("healthy").await;
    wait_until_stored(&scenario, "healthy").await;

    scenario.app.execute("truncate inbox").await;
    let alarm = receiver.wait_for("failing").await;
    assert_eq!(alarm["problems"][0]["kind"], "lost_partition");
}

async fn after_the_holder_has_frozen() {
    let (scenario, mut receiver) = (Scenario::inbox().await, Receiver::start().await);
    let holder = serve_by_default(&scenario, &receiver, scenario.server.port).await;
    let _other = serve_by_default(&scenario, &receiver, scenario.server.port).await;
    holder.signal("STOP");

    scenario.app.execute(BREAK).await;
    receiver.wait_for("failing").await;
    scenario.app.execute(CURE).await;
    receiver.wait_for("healthy").await;
}

async fn after_the_holder_has_died_with_the_database() {
    let (scenario, mut receiver) = (Scenario::inbox().await, Receiver::start().await);
    let holder = serve_by_default(&scenario, &receiver, scenario.server.port).await;
    let _other = serve_by_default(&scenario, &receiver, scenario.server.port).await;
    holder.signal("STOP");

    scenario.server.crash();
    receiver.wait_for("failing").await;
    scenario.server.resume();
    receiver.wait_for("healthy").await;
}

/// The opposite harm: the limits must not make a second process post while the first one works.
async fn while_both_replicas_work() {
    let (scenario, mut receiver) = (Scenario::inbox().await, Receiver::start().await);
    let services = [
        serve_by_default(&scenario, &receiver, scenario.server.port).await,
        serve_by_default(&scenario, &receiver, scenario.server.port).await,
    ];
    receiver.expect("healthy", &services).await;
    tokio::time::sleep(Duration::from_secs(66)).await;

    scenario.server.stop();
    receiver.expect("failing", &services).await;
    scenario.server.resume();
    receiver.expect("healthy", &services).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_alarm_arrives_within_90_seconds_whatever_has_become_of_the_process_that_posts() {
    // These cases mostly wait, so they share one of the test threads.
    tokio::join!(
        after_an_abandoned_session(),
        after_the_holder_has_frozen(),
        after_the_holder_has_died_with_the_database(),
        while_both_replicas_work(),
    );
}
