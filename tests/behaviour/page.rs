//! The page in a real browser: see `page.mjs`.

use tokio::{process::Command, time::timeout};

use crate::support::{PATIENCE, Server, eventually, inboxd};

#[tokio::test]
async fn the_page_is_accessible_asks_nobody_else_and_acts_with_the_keyboard() {
    // The browser has the real clock.
    let server = Server::start(&[]);
    let database = server.database().await;
    inboxd(&database, &["init"]).run().await.success();
    let service = inboxd(&database, &["serve"]).start();
    database
        .execute("alter table inbox disable trigger inboxd_guard")
        .await;
    eventually("the page shows the problem", async || {
        let page = service.request("GET", "/").send().await.ok()?;
        page.text()
            .await
            .ok()?
            .contains("inboxd init")
            .then_some(())
    })
    .await;

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/behaviour/page.mjs");
    let mut browser = Command::new("node");
    let browser = browser
        .args([script, &service.url])
        .kill_on_drop(true)
        .output();
    let output = timeout(PATIENCE * 3, browser)
        .await
        .expect("the browser ends")
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
