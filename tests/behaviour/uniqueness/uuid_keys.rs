//! A UUIDv7 inbox keeps its whole key, such as `(consumer, message_id)`.

use inboxd::consumer::{Claim, Inbox, Message, MessageId};

use crate::support::scenario::{Scenario, attempt, message_id};

const COLUMNS: &str = "message_id uuid not null, consumer text not null, tenant_id uuid";
const BY_ID: &str = "partition by range (message_id)";

fn claim(consumer: &str) -> String {
    format!(
        "insert into inbox values ('{}', '{consumer}')
         on conflict (consumer, message_id) do nothing",
        message_id(1)
    )
}

async fn adopted(table: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.app.execute(table).await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--partition-by=message_id",
            "--retention=3d",
        ])
        .await;
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn each_consumer_gets_a_message_once_on_every_day() {
    for table in [
        format!("create table inbox ({COLUMNS}, unique (consumer, message_id)) {BY_ID}"),
        format!("create table inbox ({COLUMNS}, primary key (consumer, message_id)) {BY_ID}"),
        format!("create table inbox ({COLUMNS}, primary key (consumer, message_id))"),
    ] {
        let scenario = adopted(&table).await;
        scenario.live_days(2).await;
        for id in ["01a400f6-3600", "01a40b42-ee00", "01a41fdc-5e00"] {
            for (consumer, rows) in [("billing", 1), ("mail", 1), ("mail", 0)] {
                let claim = claim(consumer).replace("01a400f6-3600", id);
                assert_eq!(
                    attempt(&scenario.app, &claim).await,
                    Ok(rows),
                    "{table}: {id}"
                );
            }
        }
        let status = scenario.ok(&["status", "--json"]).await.json();
        assert_eq!(
            status["inboxes"][0]["key"],
            serde_json::json!(["consumer", "message_id"])
        );
    }
}

#[tokio::test]
async fn a_key_is_never_narrowed() {
    let on_day = format!(
        "create table inbox ({COLUMNS}) {BY_ID};
         create table first partition of inbox (unique (consumer, message_id))
         for values from (minvalue) to ('01a3fe63-0800-0000-0000-000000000000')"
    );
    let scenario = Scenario::empty().await;
    scenario.app.execute(&on_day).await;
    let narrow = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--yes", "--key=message_id"])
        .run()
        .await;
    narrow.fails(1, "message key of public.inbox is (consumer, message_id)");
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=3d"])
        .await;
    for consumer in ["billing", "mail"] {
        let claim = claim(consumer).replace("(consumer, message_id)", "");
        assert_eq!(attempt(&scenario.app, &claim).await, Ok(1));
    }
}

#[tokio::test]
async fn the_id_is_message_id_even_if_the_tenant_is_a_uuid_too() {
    let scenario = adopted(&format!(
        "create table inbox ({COLUMNS}, primary key (message_id, tenant_id))"
    ))
    .await;
    let column = "select pg_get_partkeydef('inbox'::regclass)";
    assert_eq!(
        scenario.app.value::<String>(column).await,
        "RANGE (message_id)"
    );
}

#[tokio::test]
async fn the_library_the_command_and_the_web_ui_use_the_whole_key() {
    let table =
        format!("create table inbox ({COLUMNS}, primary key (consumer, message_id)) {BY_ID}");
    let (scenario, id) = (adopted(&table).await, message_id(1).to_string());
    let message = |name| Message::new(MessageId::new(&id).unwrap(), "").with("consumer", name);
    let mut transaction = scenario.app.pool.begin().await.unwrap();
    let batch = ["billing", "mail", "mail"].map(message);
    let claims = Inbox::new("inbox")
        .unwrap()
        .claim_batch(&mut transaction, &batch)
        .await
        .unwrap();
    assert_eq!(claims, [Claim::New, Claim::New, Claim::Duplicate]);
    transaction.commit().await.unwrap();

    scenario
        .ok(&["message", "mail", &id, "--forget", "--reason=test"])
        .await;
    assert_eq!(attempt(&scenario.app, &claim("mail")).await, Ok(1));
    assert_eq!(attempt(&scenario.app, &claim("billing")).await, Ok(0));
    let service = scenario.serve().await;
    let path = format!("/message?inbox=inbox&key=billing&key={id}");
    let page = service.send("GET", &path).await.text().await.unwrap();
    assert!(page.contains("inbox_2027_03_01"), "{page}");
}
