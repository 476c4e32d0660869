//! The pages of the web UI. `tests/compatibility` uses them in a real browser.

use crate::support::scenario::{Scenario, message_id};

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
