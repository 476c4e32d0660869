//! A restore creates the guard trigger last, so a consumer that keeps running can store messages
//! twice. The status says to stop it, and the first run afterwards counts those messages once.

use serde_json::{Value, json};

use super::*;
use crate::support::Service;

const DOUBLED: &str = "inbox: 50 messages were accepted twice";

/// The first key that a restore adds.
const KEY_OF_CONTROL_SCHEMA: &str = "ADD CONSTRAINT consumers_pkey";

/// Delivers 50 messages of the day of the dump, and returns how many of them count as new.
async fn deliver_fifty(scenario: &Scenario) -> u64 {
    let insert = |number| insert_id(later_message_id(DAY_OF_DUMP, number));
    let inserts: Vec<String> = (100..150).map(insert).collect();
    attempt(&scenario.app, &inserts.join(";")).await.unwrap()
}

/// Dumps an application with those 50 messages, and continues a day later in an empty database.
async fn dump_with_fifty(application: Scenario) -> Scenario {
    assert_eq!(deliver_fifty(&application).await, 50);
    dump_and_skip_a_day(&application).await;
    application.in_new_database("").await
}

async fn restore_beside_a_consumer(scenario: &Scenario, client: &[&str]) {
    let restore = Held::restore(scenario, client, INDEX_OF_APPLICATION).await;
    assert_eq!(deliver_fifty(scenario).await, 50);
    restore.finish(scenario).await;
}

/// The levels of the events in the history whose description has this text.
async fn levels_of_events(scenario: &Scenario, text: &str) -> Vec<Value> {
    let history = scenario.ok(&["history", "--json"]).await.json();
    let has_text = |event: &&Value| event["description"].as_str().unwrap().contains(text);
    let events = history.as_array().unwrap().iter().filter(has_text);
    events.map(|event| event["level"].clone()).collect()
}

/// The history has one event for the restore, one count, and no deduplication gap.
async fn assert_is_counted_once(scenario: &Scenario) {
    let restores = levels_of_events(scenario, "inbox has come from a dump").await;
    assert_eq!(restores, ["info"]);
    assert_eq!(scenario.events("count").await.len(), 1);
    assert_eq!(scenario.events("exposure").await.len(), 0);
}

async fn assert_is_not_counted(scenario: &Scenario) {
    assert_eq!(levels_of_events(scenario, "from a dump").await.len(), 0);
    assert_eq!(scenario.events("count").await.len(), 0);
}

/// Starts a service that stays without a schedule until the night, even in an empty database.
async fn serve(scenario: &Scenario) -> Service {
    let config = "observer.interval = '300ms'\nschedule.cron = '0 3 * * *'";
    let service = scenario.inboxd(&["serve"]).config(config).start();
    service.wait_for_listener().await;
    service
}

async fn wait_for_title(service: &Service, title: &str) {
    eventually(title, async || {
        let health: Value = service.send("GET", "/healthz").await.json().await.ok()?;
        (health["problems"] == json!([title])).then_some(())
    })
    .await;
}

async fn assert_names_the_restore(service: &Service) {
    wait_for_title(service, "The database is being restored").await;
    let remedy = service.status().await.unwrap()["problems"][0]["remedy"].to_string();
    assert!(remedy.contains("Stop the consumers"), "{remedy}");

    let hold = "/v1/inboxes/inbox/partitions/2027-03-10/hold";
    assert_eq!(service.send("PUT", hold).await.status(), 503);
}

async fn assert_first_run_counts(client: &[&str]) {
    let scenario = dump_with_fifty(application(GUARDED).await).await;
    restore_beside_a_consumer(&scenario, client).await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [DOUBLED]);

    scenario.ok(&["acknowledge", "--doubled"]).await;
    scenario.live_days(1).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_is_counted_once(&scenario).await;
}

#[tokio::test]
async fn a_restore_beside_a_consumer_is_followed_by_one_count_and_a_warning() {
    assert_first_run_counts(PG_RESTORE).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_with_psql_is_followed_by_one_count_and_a_warning() {
    assert_first_run_counts(PSQL).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_beside_the_service_is_named_while_it_lasts_and_counted_without_a_command() {
    let scenario = dump_with_fifty(application(GUARDED).await).await;
    let service = serve(&scenario).await;
    let restore = Held::restore(&scenario, PG_RESTORE, INDEX_OF_APPLICATION).await;
    assert_eq!(deliver_fifty(&scenario).await, 50);
    assert_names_the_restore(&service).await;
    restore.finish(&scenario).await;

    wait_for_title(&service, DOUBLED).await;
    assert_is_counted_once(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_is_named_before_its_first_key_and_ends_healthy_without_a_consumer() {
    let scenario = day_old_dump(GUARDED).await.in_new_database("").await;
    let restore = Held::restore(&scenario, PG_RESTORE, KEY_OF_CONTROL_SCHEMA).await;
    let service = serve(&scenario).await;
    assert_names_the_restore(&service).await;
    restore.finish(&scenario).await;

    let counted = "select from inboxd.events where kind = 'count'";
    scenario.wait_for(counted).await;
    service.wait_for_status("healthy").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_of_a_paused_database_is_counted_once_after_the_pause() {
    let application = application(GUARDED).await;
    application.ok(&["pause", "--for=3d"]).await;
    let scenario = dump_with_fifty(application).await;
    restore_beside_a_consumer(&scenario, PG_RESTORE).await;
    scenario.run().await;
    scenario.run().await;
    assert_is_not_counted(&scenario).await;

    scenario.ok(&["resume"]).await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [DOUBLED]);
    assert_is_counted_once(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_with_everything_stopped_is_no_incident() {
    let scenario = day_old_dump(GUARDED).await.in_new_database("").await;
    let restore = Held::restore(&scenario, PG_RESTORE, INDEX_OF_APPLICATION).await;
    restore.finish(&scenario).await;
    assert_is_maintained(&scenario).await;

    assert_is_counted_once(&scenario).await;
    let levels = levels_of_events(&scenario, "").await;
    assert!(levels.iter().all(|level| level == "info"), "{levels:?}");
    let count = scenario.events("count").await[0].to_string();
    assert!(count.contains("As far as a count can tell"), "{count}");
}

/// A UUIDv7 inbox needs no count, because its primary key fails as that of an ordinary table does.
#[tokio::test]
#[ignore = "slow"]
async fn a_restore_of_a_uuidv7_inbox_beside_a_consumer_fails_and_the_remedy_lists_the_messages() {
    let scenario = restore_uuidv7_beside_a_consumer(application(UUIDV7).await).await;
    let listed = "select count(*) from inbox_dups";
    assert_eq!(scenario.admin.value::<i64>(listed).await, 50);
    assert_is_maintained(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_with_duplicates_has_a_remedy_that_keeps_the_name_and_the_kind_of_the_key() {
    for kind in ["primary key", "unique"] {
        let application = Scenario::empty().await;
        let table = format!(
            "create table inbox (message_id uuid not null, topic text,
                 constraint once {kind} (message_id))"
        );
        application.app.execute(&table).await;
        let adopt = ["adopt", "--inbox=inbox", "--yes", "--ahead=14", UUIDV7];
        application.ok(&adopt).await;
        let scenario = restore_uuidv7_beside_a_consumer(application).await;

        let keys = "select string_agg(conname || ' ' || lower(pg_get_constraintdef(oid)), ', ')
            from pg_constraint where conrelid = 'inbox'::regclass and contype in ('p', 'u')";
        let keys: String = scenario.app.value(keys).await;
        assert_eq!(keys, format!("once {kind} (message_id)"));
        let duplicate = insert_id(later_message_id(DAY_OF_DUMP, 100))
            .replace("on conflict", "on conflict on constraint once");
        assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
    }
}

/// Stores 50 messages twice during a restore, which fails, and then follows the remedy.
async fn restore_uuidv7_beside_a_consumer(application: Scenario) -> Scenario {
    let scenario = dump_with_fifty(application).await;
    let restore = async |sections: &str| {
        let script = format!(
            "pg_restore {sections} --dbname '{}' dump",
            scenario.admin.url
        );
        scenario.shell(&script, &[]).await.status.success()
    };
    assert!(restore("--section=pre-data --section=data").await);
    assert_eq!(deliver_fifty(&scenario).await, 50);
    assert!(!restore("--section=post-data").await);

    let problem = "inbox: a partition has no unique index on the message key";
    assert_eq!(scenario.problems().await[0], problem);
    scenario.follow_remedy().await;
    scenario
}

#[tokio::test]
async fn a_uuidv7_inbox_from_a_dump_is_not_counted() {
    let scenario = Scenario::inbox_with(&[UUIDV7]).await;
    scenario.app.execute(AS_AFTER_RESTORE).await;
    scenario.run().await;
    assert_is_not_counted(&scenario).await;
}

#[tokio::test]
async fn a_copy_from_a_template_is_not_counted() {
    let original = Scenario::inbox().await;
    original.live_days(1).await;
    original.app.pool.close().await;
    original.admin.pool.close().await;
    let elsewhere = Database::on_port(original.server.port, "template1");
    let copy = "create database shop owner app template postgres";
    elsewhere.execute(copy).await;

    let admin = Database::on_port(original.server.port, "shop");
    let scenario = Scenario {
        app: admin.as_role("app"),
        admin,
        server: original.server,
    };
    scenario.live_days(1).await;
    assert_is_not_counted(&scenario).await;
}

/// No other step is due if `inboxd repair` has rebuilt the filter during a pause.
#[tokio::test]
async fn a_run_and_the_service_count_at_once_even_if_no_other_step_is_due() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute(AS_AFTER_RESTORE).await;
    assert_eq!(scenario.run().await.steps(), ["count_doubled inbox"]);

    // The commands make the health check read the recorded oids again.
    let _service = scenario.serve().await;
    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.app.execute(AS_AFTER_RESTORE).await;
    scenario.ok(&["resume"]).await;
    let second_count = "select from inboxd.events where kind = 'count' offset 1";
    scenario.wait_for(second_count).await;
}

/// Lets a run fail after a restore, because a trigger does `action` before a write. The run after
/// that has no obstacle.
async fn after_a_failed_run(write: &str, action: &str) -> Scenario {
    let scenario = Scenario::inbox().await;
    scenario.app.execute(AS_AFTER_RESTORE).await;
    let obstacle = format!(
        "create function fail() returns trigger language plpgsql as $$ begin {action}; end $$;
         create trigger fail before {write} execute function fail()"
    );
    scenario.admin.execute(&obstacle).await;
    assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));

    scenario.admin.execute("drop function fail cascade").await;
    scenario.run().await;
    scenario
}

#[tokio::test]
async fn the_new_oids_are_not_recorded_without_the_request_for_the_count() {
    let request = "update of is_count_due on inboxd.inboxes";
    let scenario = after_a_failed_run(request, "raise disk_full").await;
    assert_is_counted_once(&scenario).await;
}

#[tokio::test]
async fn a_run_that_is_killed_after_it_has_recorded_the_new_oids_leaves_the_count_due() {
    let kill = "perform pg_terminate_backend(pg_backend_pid()), pg_sleep(10)";
    let scenario = after_a_failed_run("insert on inboxd.events", kill).await;
    assert_eq!(scenario.events("count").await.len(), 1);
}
