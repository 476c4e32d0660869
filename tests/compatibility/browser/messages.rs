//! The search for a message, in a real browser, in the API and on the command line.

use super::run_browser;
use crate::support::{
    Service,
    scenario::{FIRST_PARTITION, Scenario, UUIDV7, later_message_id, message_id},
};

/// Searches in each interface. Returns the texts of the command line, the API and the web UI.
async fn search(scenario: &Scenario, service: &Service, key: &str) -> [String; 3] {
    let printed = scenario.inboxd(&["message", key]).run().await;
    let path = format!("/v1/messages?key={key}");
    let answered = service.send("GET", &path).await.text().await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let file_name = file.path().to_str().unwrap();
    run_browser("messages.mjs", &[&service.url, key, file_name]).await;
    let shown = std::fs::read_to_string(&file).unwrap();
    [printed.stdout + &printed.stderr, answered, shown]
}

#[tokio::test]
async fn a_search_names_the_partition_that_is_detached_or_lost() {
    let scenario = Scenario::second_day().await;
    let service = scenario.serve().await;
    // A run would attach the partition again.
    scenario.ok(&["pause", "--for=1h"]).await;
    for (accident, state) in [
        ("alter table inbox detach partition", "detached"),
        ("drop table", "lost"),
    ] {
        let accident = format!("{accident} {FIRST_PARTITION}");
        scenario.app.execute(&accident).await;
        for text in search(&scenario, &service, &message_id(1).to_string()).await {
            assert!(
                text.contains(&format!("{FIRST_PARTITION} ({state})")),
                "{text}"
            );
            assert!(!text.contains("expired"), "{text}");
        }
    }
}

#[tokio::test]
async fn a_partition_that_was_dropped_and_created_again_is_called_lost() {
    let scenario = Scenario::inbox().await;
    let accident = format!("drop table {FIRST_PARTITION}");
    scenario.app.execute(&accident).await;
    let service = scenario.serve().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);

    for text in search(&scenario, &service, &message_id(1).to_string()).await {
        let partition = format!("{FIRST_PARTITION} (lost)");
        assert!(text.contains(&partition), "{text}");
    }
}

#[tokio::test]
async fn a_search_names_the_inbox_whose_table_is_missing() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox=orders"]).await;
    let service = scenario.serve().await;

    // At first, another inbox is left.
    for table in ["inbox", "orders"] {
        scenario.app.execute(&format!("drop table {table}")).await;
        let dropped_at = scenario.server.clock.now();
        service.status_after("/observed_at", dropped_at).await;
        for text in search(&scenario, &service, &message_id(1).to_string()).await {
            let missing = format!("public.{table}: the table does not exist");
            assert!(text.contains(&missing), "{text}");
            assert!(!text.contains("will be processed"), "{text}");
        }
    }
}

#[tokio::test]
async fn only_a_uuidv7_is_said_to_have_a_time() {
    let scenario = Scenario::inbox_with(&[UUIDV7]).await;
    let service = scenario.serve().await;

    for text in search(&scenario, &service, "9b2f6c1e-5d3a-4f7b-8c90-1a2b3c4d5e6f").await {
        assert!(text.contains("because its id is not a UUIDv7"), "{text}");
        assert!(!text.contains("the time in its id"), "{text}");
    }
    let future = later_message_id(100, 1).to_string();
    let printed = scenario.inboxd(&["message", &future]).run().await;
    printed.fails(1, "no partition for the time in its id, 2027-06-09");
}

#[tokio::test]
async fn a_malformed_id_gets_one_sentence_for_each_kind_of_key() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox=orders"]).await;
    for name in ["mail", "sms"] {
        let table = format!("create table {name} (source text, id int, primary key (source, id))");
        scenario.app.execute(&table).await;
        scenario.ok(&["adopt", "--yes", "--inbox", name]).await;
    }
    let service = scenario.serve().await;

    for text in search(&scenario, &service, "nonsense").await {
        for sentence in [
            "message key of public.inbox, public.orders is (message_id), and the value for",
            ". The message key of public.mail, public.sms is (source, id), and it needs 2 values",
        ] {
            assert!(text.contains(sentence), "{text}");
        }
        assert_eq!(text.matches("message key of").count(), 2, "{text}");
    }
}

#[tokio::test]
async fn each_column_of_a_message_is_shown_exactly_or_marked_as_hidden() {
    const AMOUNT: &str = "12345678901234567890.1234567890";
    let scenario = Scenario::inbox().await;
    let columns = format!(
        r#"alter table inbox add amount numeric default {AMOUNT},
           add body text default repeat('secret', 20), add payload jsonb default '["secret"]',
           add absent jsonb, add nothing json default 'null', add no_bytes bytea,
           add bytes bytea default 'null', add document json default 'true'"#
    );
    scenario.app.execute(&columns).await;
    let service = scenario.serve().await;
    let key = message_id(1).to_string();

    let [printed, answered, shown] = search(&scenario, &service, &key).await;
    let json = scenario.ok(&["message", &key, "--json"]).await.stdout;
    for text in [&printed, &answered, &shown, &json] {
        assert!(text.contains(AMOUNT) && !text.contains("secret"), "{text}");
    }
    assert!(
        answered.contains(r#""hidden":["body","payload","bytes","document"]"#),
        "{answered}"
    );
    for column in ["body", "payload"] {
        assert!(
            printed.contains(&format!("{column}: (not shown")),
            "{printed}"
        );
        assert!(shown.contains(&format!("{column} (not shown")), "{shown}");
    }
    for column in ["absent", "nothing", "no_bytes"] {
        assert!(printed.contains(&format!("{column}: null")), "{printed}");
        assert!(shown.contains(&format!("{column} –")), "{shown}");
    }
}
