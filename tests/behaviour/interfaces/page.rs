//! The page. `page.mjs` uses it in a real browser.

use tokio::{process::Command, time::timeout};

use crate::support::{
    PATIENCE, eventually,
    scenario::{Scenario, message_id},
    succeeded,
};

/// Runs a script of this folder.
pub(crate) async fn run_browser(script: &str, arguments: &[&str]) {
    let mut node = Command::new("node");
    node.current_dir(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/behaviour/interfaces"
    ));
    let output = node.arg(script).args(arguments).kill_on_drop(true).output();
    succeeded(
        timeout(PATIENCE * 3, output)
            .await
            .expect("the browser ends")
            .unwrap(),
    );
}

#[tokio::test]
async fn an_operator_handles_a_message_a_day_and_an_incident_in_the_browser() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    let service = scenario.serve().await;

    let key = message_id(1).to_string();
    run_browser("page.mjs", &[&service.url, &scenario.app.url, &key]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1), "it was forgotten");
}

#[tokio::test]
async fn a_browser_logs_in_with_a_token_as_its_password() {
    let read_token = "a-token-that-reads";
    let admin_token = "a-token-that-changes";
    let scenario = Scenario::inbox().await;
    let service = scenario
        .inboxd(&["serve"])
        .env("INBOXD_READ_TOKEN", read_token)
        .env("INBOXD_ADMIN_TOKEN", admin_token)
        .start();
    eventually("the service answers", async || {
        service.request("GET", "/healthz").send().await.ok()
    })
    .await;

    run_browser("login.mjs", &[&service.url, read_token, admin_token]).await;
}

#[tokio::test]
async fn a_view_that_fails_is_a_page_with_the_status_of_its_error() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    for (path, status) in [
        ("/inbox", 400),
        ("/inbox?name=other", 404),
        ("/history?before=x", 400),
        ("/run?id=x", 400),
        ("/message?inbox=a.b.c&key=1", 400),
        (&format!("/message?key={}", message_id(2)), 404),
    ] {
        let response = service.send("GET", path).await;
        assert_eq!(response.status(), status, "{path}");
        let page = response.text().await.unwrap();
        assert!(page.contains(r#"<p class="notice">"#), "{path}: {page}");
    }
}
