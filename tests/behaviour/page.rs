//! The page in a real browser: see `page.mjs`.

use tokio::{process::Command, time::timeout};

use crate::support::{
    PATIENCE,
    scenario::{Scenario, message_id},
    succeeded,
};

#[tokio::test]
async fn an_operator_handles_a_message_a_day_and_an_incident_in_the_browser() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    let service = scenario.serve().await;

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/behaviour/page.mjs");
    let mut browser = Command::new("node");
    let browser = browser
        .args([
            script,
            &service.url,
            &scenario.app.url,
            &message_id(1).to_string(),
        ])
        .kill_on_drop(true)
        .output();
    let output = timeout(PATIENCE * 3, browser)
        .await
        .expect("the browser ends")
        .unwrap();
    succeeded(output);
    assert_eq!(scenario.deliver(1).await, Ok(1), "it was forgotten");
}
