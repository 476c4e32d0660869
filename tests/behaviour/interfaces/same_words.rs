//! The command line and the API report the same result in the same words.

use reqwest::RequestBuilder;
use serde_json::{Value, json};

use crate::support::scenario::{FIRST_DAY, Scenario, insert, message_id};

async fn text(request: RequestBuilder) -> String {
    let response = request.header("accept", "text/plain").send().await.unwrap();
    assert_eq!(response.status(), 200);
    response.text().await.unwrap()
}

#[tokio::test]
async fn a_request_for_text_gets_what_the_command_prints() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    let hold = format!("/v1/inboxes/inbox/partitions/{FIRST_DAY}/hold");

    scenario.ok(&["hold", FIRST_DAY, "--reason=old"]).await;
    let printed = scenario.ok(&["hold", FIRST_DAY, "--reason=new"]).await;
    scenario.ok(&["hold", FIRST_DAY, "--reason=old"]).await;
    // A blank reason counts as none, and so replaces nothing.
    let blank = text(service.request("PUT", &format!("{hold}?reason=+"))).await;
    assert!(!blank.contains("replaces"), "{blank}");
    let answered = text(service.request("PUT", &format!("{hold}?reason=new"))).await;
    assert!(answered.ends_with(r#"which was "old"."#), "{answered}");
    assert_eq!(answered, printed.stdout.trim());

    let answered = text(service.request("DELETE", &hold)).await;
    scenario.ok(&["hold", FIRST_DAY]).await;
    let printed = scenario.ok(&["release", FIRST_DAY]).await;
    assert_eq!(answered, printed.stdout.trim());

    let pause = service.request("PUT", "/v1/pause");
    let answered = text(pause.json(&json!({ "until": "2027-03-02T00:00:00Z" }))).await;
    let notice = "Maintenance is paused until Tue 2 Mar 00:00 UTC.";
    assert!(answered.starts_with(notice), "{answered}");

    let failure = r#"update inboxd.runs set error = '{"kind": "database", "message": "no disk"}'"#;
    scenario.app.execute(failure).await;
    assert_eq!(
        text(service.request("GET", "/v1/runs/1")).await,
        "Maintenance run 1 failed: no disk"
    );
}

#[tokio::test]
async fn both_rows_of_a_message_that_was_accepted_twice_are_shown_and_forgotten() {
    let scenario = Scenario::second_day().await;
    let bypass = format!(
        "alter table inbox disable trigger inboxd_guard; {};
         alter table inbox enable trigger inboxd_guard",
        insert(1)
    );
    scenario.app.execute(&bypass).await;
    let key = message_id(1).to_string();
    let service = scenario.serve().await;

    let printed = scenario.ok(&["message", &key]).await.stdout;
    let page = service.send("GET", &format!("/message?key={key}")).await;
    let path = format!("/v1/messages?key={key}");
    let answered = service.send("GET", &path).await;
    let (page, answered) = (page.text().await.unwrap(), answered.text().await.unwrap());
    for shown in [&printed, &page, &answered] {
        for partition in ["inbox_2027_03_01", "inbox_2027_03_02"] {
            assert!(shown.contains(partition), "{shown}");
        }
    }
    assert_eq!(page.matches("Forget…").count(), 1);

    // A hold on either of the rows protects the message.
    scenario.ok(&["hold", "2027-03-02"]).await;
    let forget = |reason| scenario.inboxd(&["message", &key, "--forget", reason]);
    forget("--reason=replay").run().await.fails(1, "hold");
    scenario.ok(&["release", "2027-03-02"]).await;

    forget("--reason= ").run().await.fails(1, "reason");
    let refusal = service.send("DELETE", &format!("{path}&reason=")).await;
    assert_eq!(refusal.json::<Value>().await.unwrap()["status"], 400);
    let printed = forget("--reason=replay").run().await.success().stdout;
    assert!(printed.contains("where it had 2 rows"), "{printed}");
}
