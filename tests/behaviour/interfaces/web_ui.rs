//! The pages of the web UI. `tests/compatibility` uses them in a real browser.

use crate::support::{
    eventually,
    scenario::{Scenario, message_id},
};

#[tokio::test]
async fn the_durations_of_a_policy_are_shown_in_words() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    let response = service.send("GET", "/inbox?name=inbox").await;
    let page = response.text().await.unwrap();
    assert!(page.contains(">1 day<") && !page.contains("1day"), "{page}");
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

#[tokio::test]
async fn a_paused_inbox_is_described_in_sentences_and_only_an_admin_gets_buttons() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["pause", "--for=1h"]).await;
    let damage = "alter table inbox disable trigger inboxd_guard;
        update inboxd.events set description = description || ' with `inboxd`'";
    scenario.app.execute(damage).await;
    let (reader, admin) = ("a-token-that-only-reads", "a-token-that-may-change");
    let serve = scenario.inboxd(&["serve"]).env("INBOXD_READ_TOKEN", reader);
    let service = serve.env("INBOXD_ADMIN_TOKEN", admin).start();
    let page = async |path: &str, token| {
        let request = service.request("GET", path).bearer_auth(token);
        request.send().await.ok()?.text().await.ok()
    };

    let overview = eventually("the problem", async || {
        page("/", reader)
            .await
            .filter(|page| page.contains("<article"))
    })
    .await;
    assert!(
        overview.contains("<p>Maintenance is paused.</p>"),
        "{overview}"
    );
    assert!(!overview.contains("UTC:"), "{overview}");

    let message = format!("/message?key={}", message_id(1));
    for path in ["/", "/inbox?name=inbox", "/history", &message] {
        for token in [reader, admin] {
            let page = page(path, token).await.unwrap();
            assert_eq!(page.contains("data-request"), token == admin, "{page}");
            assert!(!page.contains('`'), "{page}");
        }
    }
}
