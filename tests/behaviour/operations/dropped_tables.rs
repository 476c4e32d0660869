//! What follows when an inbox's table is dropped, and what `inboxd unmanage` then cleans up.

use serde_json::json;

use crate::{
    adopt::{TABLE, begin_adoption, undo::interrupt_undo},
    support::{
        Output,
        scenario::{FIRST_PARTITION, Scenario, UUIDV7, attempt, commit, insert},
        succeeded,
    },
};

const REGISTER: &str = "select inboxd.register_consumer('inbox', 'billing')";

/// An inbox that has a filter.
async fn with_filter() -> Scenario {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.live_days(1).await;
    scenario
}

async fn unmanage(scenario: &Scenario) -> Output {
    scenario.inboxd(&["unmanage", "--inbox=inbox"]).run().await
}

/// Runs `inboxd unmanage`, which must drop nothing.
async fn unmanage_in_vain(scenario: &Scenario) -> Output {
    let before = scenario.app.objects().await;
    let output = unmanage(scenario).await;
    assert_eq!(scenario.app.objects().await, before, "{output:?}");
    output
}

/// Runs `inboxd unmanage`, which must fail, and leave the registration of [`REGISTER`] alone.
async fn assert_nothing_to_unmanage(scenario: &Scenario) {
    unmanage_in_vain(scenario).await.fails(1, "is not an inbox");
    let consumers = attempt(&scenario.app, "table inboxd.consumers").await;
    assert_eq!(consumers, Ok(1));
}

#[tokio::test]
async fn the_remedy_for_a_dropped_table_states_its_former_policy_but_no_condition_or_name() {
    let scenario = Scenario::empty().await;
    let table = "create table jobs (id text primary key, done_at timestamptz)";
    scenario.app.execute(table).await;
    let adopt = "inboxd adopt --inbox jobs --yes --watch 0s --retention 90d --removal-delay 36h \
        --on-expiry keep --keep-while 'done_at is null' --partition-schema our_days";
    succeeded(scenario.shell(adopt, &[]).await);

    for change in ["drop table jobs", table] {
        scenario.app.execute(change).await;
        let status = scenario.inboxd(&["status"]).run().await.stdout;
        let values = "retention = 90d, removal_delay = 1d12h and on_expiry = keep. It also had a \
            keep_while condition";
        assert!(status.contains(values), "{status}");
        assert!(!status.contains("done_at") && !status.contains("our_days"));
    }

    // A table that was never an inbox has no former policy.
    let status = scenario
        .inboxd(&["status"])
        .config("[[inbox]]\ntable = 'typo'");
    let status = status.run().await.stdout;
    assert!(
        status.contains("typo: the table does not exist"),
        "{status}"
    );
    assert_eq!(status.matches("is recorded as").count(), 1);
}

#[tokio::test]
async fn unmanage_drops_and_lists_what_a_dropped_table_has_left() {
    let scenario = with_filter().await;
    scenario.app.execute("drop table inbox").await;
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let remedy = status["problems"][0]["remedy"].as_str().unwrap();
    for advice in [
        "restart the service",
        "Do not unmanage a table that may be restored",
    ] {
        assert!(remedy.contains(advice), "{remedy}");
    }
    let typo = scenario.inboxd(&["unmanage", "--inbox=inbo"]).run().await;
    typo.fails(1, "public.inbo is not an inbox");

    let output = scenario.ok(&["unmanage", "--inbox=inbox", "--json"]).await;
    let expected = [
        ("table", "filter_2"),
        ("table", "filter"),
        ("sequence", "latest"),
        ("function", "check_ctid()"),
        ("function", "day()"),
        ("function", "guard()"),
        ("function", "keep_key()"),
        ("function", "note_change()"),
    ]
    .map(|(kind, name)| json!({ "kind": kind, "name": format!("inboxd_partitions.inbox_{name}") }));
    assert_eq!(output.json()["dropped"], json!(expected));
    // This fails unless the schema is empty.
    scenario.app.execute("drop schema inboxd_partitions").await;
    unmanage(&scenario).await.fails(1, "is not an inbox");
}

#[tokio::test]
async fn a_superuser_cleans_up_after_an_inbox_that_was_renamed_to_an_unusual_name() {
    let scenario = Scenario::empty().await;
    let init = [
        "init",
        r#"--inbox="Old State""#,
        "--partition-schema=Days",
        "--ahead=1",
    ];
    scenario.ok(&init).await;
    let rename = r#"alter table "Old State" rename to "Inbox""State""#;
    scenario.app.execute(rename).await;
    scenario.run().await;
    let register_and_drop = r#"select inboxd.register_consumer('"Inbox""State"', 'billing');
        drop table "Inbox""State""#;
    scenario.app.execute(register_and_drop).await;

    let unmanage = ["unmanage", r#"--inbox="Inbox""State""#];
    let output = scenario.inboxd_as("postgres", &unmanage).run().await;
    let line = r#"Dropped the sequence "Days"."Old State_latest"."#;
    assert!(output.stdout.contains(line), "{output:?}");
    scenario.app.execute(r#"drop schema "Days""#).await;
    assert_eq!(
        attempt(&scenario.app, "table inboxd.consumers").await,
        Ok(0)
    );
}

#[tokio::test]
async fn unmanage_drops_nothing_for_an_inbox_that_exists_under_any_name() {
    let scenario = with_filter().await;
    unmanage_in_vain(&scenario).await.success();
    scenario
        .app
        .execute("alter table inbox rename to old")
        .await;
    unmanage_in_vain(&scenario).await.fails(1, "not an inbox");

    scenario
        .app
        .execute("drop trigger inboxd_guard on old")
        .await;
    let output = unmanage_in_vain(&scenario).await;
    output.fails(1, "on table public.old depends on");
    assert!(!output.stderr.contains("CASCADE"), "{output:?}");
}

#[tokio::test]
async fn unmanage_cleans_up_after_an_ordinary_table_has_taken_the_name() {
    let scenario = with_filter().await;
    scenario.app.execute(REGISTER).await;
    let migration = format!("drop table inbox; {TABLE}; {}", insert(1));
    scenario.app.execute(&migration).await;
    let table = scenario.app.schema(&["--table=inbox"]).await;

    unmanage(&scenario).await.success();
    // This fails unless the schema is empty.
    scenario.app.execute("drop schema inboxd_partitions").await;
    assert_eq!(scenario.app.schema(&["--table=inbox"]).await, table);
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_nothing_to_unmanage(&scenario).await;
}

#[tokio::test]
async fn a_second_unmanage_fails_and_keeps_the_consumer_of_a_table_that_takes_inserts() {
    let unmanage = "inboxd unmanage --inbox inbox";
    let start_again = format!(
        r#"psql "$DATABASE_URL" -c 'drop table inbox'; inboxd init {UUIDV7} || true; {unmanage}"#
    );
    for commands in [unmanage, "inboxd adopt --undo --inbox inbox", &start_again] {
        let scenario = with_filter().await;
        scenario.app.execute(REGISTER).await;
        succeeded(scenario.shell(commands, &[]).await);
        assert_nothing_to_unmanage(&scenario).await;
    }
}

#[tokio::test]
async fn unmanage_drops_nothing_that_a_stopped_adoption_or_undo_uses() {
    // The adoption uses a function of the dropped inbox, whose guard has no trigger yet.
    let scenario = with_filter().await;
    scenario.app.execute(REGISTER).await;
    let migration = format!("drop table inbox; {TABLE}; {}", insert(1));
    scenario.app.execute(&migration).await;
    begin_adoption(&scenario).await;
    unmanage_in_vain(&scenario).await.success();
    assert_nothing_to_unmanage(&scenario).await;

    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    interrupt_undo(&scenario).await;
    unmanage_in_vain(&scenario).await.success();
    assert_nothing_to_unmanage(&scenario).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
async fn a_detached_partition_or_a_lock_stops_the_whole_cleanup_until_it_is_gone() {
    let scenario = with_filter().await;
    let drop = format!("alter table inbox detach partition {FIRST_PARTITION}; drop table inbox");
    scenario.app.execute(&drop).await;
    let trigger = format!("trigger inboxd_change on table inboxd_partitions.{FIRST_PARTITION}");
    unmanage_in_vain(&scenario).await.fails(1, &trigger);
    // The operator may want to keep the obstacle, so it must not keep the status failing.
    assert_eq!(scenario.problems().await, ["This database has no inbox"]);
    scenario
        .app
        .execute(&format!("drop {}", trigger.replace("table ", "")))
        .await;

    let reader = scenario.open_transaction("table inbox_filter").await;
    let output = unmanage_in_vain(&scenario).await;
    output.fails(1, "role app, idle in transaction) has a transaction open");
    commit(reader).await;

    unmanage(&scenario).await.success();
    assert!(!scenario.exists("inbox_filter").await);
    assert!(scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn unmanage_spares_an_inbox_in_another_schema_whatever_the_control_schema_says() {
    let scenario = with_filter().await;
    scenario.app.execute("create schema shop").await;
    scenario
        .ok(&["init", "--inbox=shop.inbox", "--ahead=1"])
        .await;
    let misdirect = r#"drop table public.inbox;
        update inboxd.inboxes set policy = jsonb_set(policy, '{policy,partition_schema}',
            '"inboxd_partitions_shop"')"#;
    scenario.app.execute(misdirect).await;

    let other = ["--schema=inboxd_partitions_shop"];
    let before = scenario.app.schema(&other).await;
    unmanage(&scenario).await.success();
    scenario.app.execute("drop schema inboxd_partitions").await;
    assert_eq!(scenario.app.schema(&other).await, before);
    assert_eq!(scenario.problems().await, [""; 0]);
    let insert = insert(1).replace("into inbox", "into shop.inbox");
    assert_eq!(attempt(&scenario.app, &insert).await, Ok(1));
}

#[tokio::test]
async fn unmanage_spares_the_objects_of_an_application_that_have_similar_names() {
    let scenario = Scenario::empty().await;
    let init = ["init", "--partition-schema=public", "--ahead=1"];
    scenario.ok(&[&init[..], &["--inbox=inbox"]].concat()).await;
    scenario
        .ok(&[&init[..], &["--inbox=event", UUIDV7]].concat())
        .await;
    // Each of these lacks the guard, the marker, the columns of a filter or the owner.
    let similar = "create table event_filter (fingerprints bytea);
        create table inbox_filter_7 (fingerprints bytea);
        create table inbox_filter_8 (message_id uuid);
        comment on table event_filter is 'Managed by inboxd';
        comment on table inbox_filter_8 is 'Managed by inboxd';
        drop table inbox, event; drop function inbox_keep_key;
        create function inbox_keep_key() returns int return 1";
    scenario.app.execute(similar).await;
    let of_other_owner = "create table inbox_filter_9 (fingerprints bytea);
        comment on table inbox_filter_9 is 'Managed by inboxd'";
    scenario.admin.execute(of_other_owner).await;

    for inbox in ["--inbox=inbox", "--inbox=event"] {
        scenario.ok(&["unmanage", inbox]).await;
    }
    let mut left = scenario.app.objects().await;
    left.retain(|name| name.starts_with("inbox_") || name == "event_filter");
    let filters = ["inbox_filter_7", "inbox_filter_8", "inbox_filter_9"];
    assert_eq!(
        left,
        [&["event_filter"], &filters[..], &["inbox_keep_key"]].concat()
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_that_is_configured_for_a_removed_inbox_recovers_after_the_restart() {
    let scenario = with_filter().await;
    scenario.ok(&["init", "--inbox=other", "--ahead=1"]).await;
    let config = "observer.interval = '300ms'\n[[inbox]]\ntable = 'inbox'";
    let service = scenario.inboxd(&["serve"]).config(config).start();
    service.wait_for_status("healthy").await;

    scenario.app.execute("drop table inbox").await;
    let output = unmanage(&scenario).await.success();
    assert!(output.stdout.contains("restart the service"), "{output:?}");
    let status = service.wait_for_status("failing").await;
    let remedy = status["problems"][0]["remedy"].to_string();
    assert!(remedy.contains("restart the service"), "{remedy}");

    drop(service);
    scenario.serve().await.wait_for_status("healthy").await;
}
