//! The webhook gets each change of the health status once.

use serde_json::Value;
use tokio::sync::mpsc;

use crate::support::{PATIENCE, Service, scenario::Scenario};

/// It concerns only tomorrow, so a test insert at that moment causes no post of its own.
const BREAK: &str = "create unique index mine on inbox_2027_03_02 (topic)";
const CURE: &str = "drop index mine";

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

async fn wait_until_stored(scenario: &Scenario, status: &str) {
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
