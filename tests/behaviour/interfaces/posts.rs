//! The webhook with unusual names, encodings and hosts.

use crate::{
    health::webhook::Receiver,
    support::scenario::{GUARDED, Scenario, UUIDV7},
};

const BREAK: &str = "create unique index mine on inbox_2027_03_02 (topic)";
const CURE: &str = "drop index mine";

#[tokio::test]
async fn a_latin1_database_posts_its_recovery_after_a_restart() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = Scenario::empty().await;
        let scenario = scenario.in_new_database("encoding latin1").await;
        scenario.ok(&["init", mode]).await;
        let mut receiver = Receiver::start().await;
        let config = receiver.config.clone();
        let serve = || scenario.inboxd(&["serve"]).config(&config).start();
        let stored = |status| format!("select from inboxd.webhooks where verdict ^@ '{status}'");

        let first = serve();
        receiver.expect("healthy", &[]).await;
        scenario.wait_for(&stored("healthy")).await;
        scenario.app.execute(BREAK).await;
        receiver.expect("failing", &[]).await;
        scenario.wait_for(&stored("failing")).await;
        drop(first);

        scenario.app.execute(CURE).await;
        let _second = serve();
        receiver.expect("healthy", &[]).await;
    }
}

#[tokio::test]
async fn a_name_cannot_mention_a_channel_and_stays_exact_in_the_other_fields() {
    let scenario = Scenario::inbox().await;
    let rename = r#"alter table inbox rename to "<!channel>&""#;
    scenario.app.execute(&format!("{BREAK}; {rename}")).await;
    let mut receiver = Receiver::start().await;
    let _service = scenario.inboxd(&["serve"]).config(&receiver.config).start();

    let post = receiver.wait_for("failing").await;
    let text = post["text"].as_str().unwrap();
    assert!(text.contains("&lt;!channel&gt;&amp;"), "{text}");
    assert!(!text.contains(['<', '>']), "{text}");
    assert!(post["problems"].to_string().contains("<!channel>&"));
}

#[tokio::test]
async fn only_an_https_webhook_needs_the_certificates_of_the_system() {
    let scenario = Scenario::inbox().await;
    let mut receiver = Receiver::start().await;
    let without_roots = |config: &str| {
        let program = scenario.inboxd(&["serve"]).config(config);
        program
            .env("SSL_CERT_FILE", "/dev/null")
            .env("SSL_CERT_DIR", "")
    };
    let https = receiver.config.replace("http:", "https:");

    let _service = without_roots(&receiver.config).start();
    receiver.expect("healthy", &[]).await;
    let refused = without_roots(&https).run().await;
    refused.fails(1, "install the package ca-certificates");
}

#[tokio::test]
async fn a_post_goes_through_the_proxy_unless_no_proxy_names_the_receiver() {
    for (no_proxy, is_direct) in [("", false), ("127.0.0.1", true)] {
        let scenario = Scenario::inbox().await;
        let (receiver, proxy) = (Receiver::start().await, Receiver::start().await);
        let address = proxy.config.rsplit('\'').nth(1).unwrap();
        let program = scenario.inboxd(&["serve"]).config(&receiver.config);
        let program = program.env("HTTP_PROXY", address);
        let _service = program.env("NO_PROXY", no_proxy).start();

        let mut reached = if is_direct { receiver } else { proxy };
        reached.expect("healthy", &[]).await;
    }
}
