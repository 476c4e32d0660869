//! What each released format has stored opens whole. The fixtures are never edited.

use chrono::TimeDelta;

use super::*;
use crate::support::{
    Server,
    filter::{check_filter, without_guard},
    indexes::NOT_RECOGNISED,
    scenario::{attempt_and_roll_back, insert_id, later_message_id},
    traffic::{CREATE_WORK, Claim, Traffic, usual_claim},
};

/// The guarded inbox `inbox` with the messages 1 to 3, and the UUIDv7 inbox `events`.
const VERSION_0_8: &str = include_str!("../../fixtures/version_0_8.sql");

/// Each also has the adopted table `orders`, the consumer role `billing`, and a shortened policy.
/// In the last two, `orders` has a serial primary key.
const REVISIONS: [&str; 6] = [
    include_str!("../../fixtures/revision_2.sql"),
    include_str!("../../fixtures/revision_3.sql"),
    include_str!("../../fixtures/revision_4.sql"),
    include_str!("../../fixtures/revision_5.sql"),
    include_str!("../../fixtures/version_0_14.sql"),
    include_str!("../../fixtures/revision_6.sql"),
];

/// One day is held, and one is released. Each has three messages, of which one has been saved.
const HOLDS_OF_REVISION_4: &str = include_str!("../../fixtures/revision_4_holds.sql");

/// An adoption has kept the key `unique (order_id)` of `inbox`, which has the messages 1 to 3.
const ACCEPTED_KEY: &str = include_str!("../../fixtures/revision_6_accepted_key.sql");

/// Failed tests have marked the guards of `inbox` and `orders` four times, last at 12:57. The test
/// of `orders` has passed since, and a pause was resumed at 12:58.
const CONTROL_SCHEMA_2: &str = include_str!("../../fixtures/control_schema_2.sql");

const SHORTENED: &str = "inbox: the retention period was shortened from 30 days to 1 day";
const UNSAVED: &str = "inbox: the rows that leave a held partition are not being saved";

/// A restore gives each table a new oid and new transaction ids. inboxd would notice that and
/// rebuild the filter, which an upgrade in place gives it no reason to do. So this replaces the
/// recorded values with those that the fixture's version would have recorded here.
const UNDO_EFFECTS_OF_RESTORE: &str = r#"
    update inboxd.partitions set table_oid = name::regclass::oid;
    create temporary view guarded as
    select tgrelid as inbox, tgfoid as guard, replace(tgfoid::regproc::text, 'guard', 'day') as day
    from pg_trigger where tgname = 'inboxd_guard' and tgparentid = 0;
    update pg_description
    set description = regexp_replace(description, '(?<="table_version" ?: ?")[^"]*', (
        select format('%s:%s', attrelid, xmin) from pg_attribute
        where attrelid = inbox and attname = 'ctid'))
    from guarded where objoid in (guard, day::regproc);
    update pg_description
    set description = regexp_replace(description, '\[.*\]', (
        select json_agg(format('%s:%s/%s', inhrelid, pg_inherits.xmin, pg_trigger.xmin))::text
        from pg_inherits join pg_trigger on tgrelid = inhrelid and tgname = 'inboxd_guard'
        where inhparent = inbox))
    from guarded where objoid = day::regproc;
    drop view guarded"#;

/// Loads a fixture an hour after its last run, so that no maintenance is due.
async fn restore(scenario: Scenario, dump: &str) -> Scenario {
    scenario.server.clock.step(TimeDelta::hours(49));
    scenario.admin.execute("create role billing login").await;
    scenario.app.psql(dump).await.unwrap();
    scenario.admin.execute(UNDO_EFFECTS_OF_RESTORE).await;
    scenario
}

/// The policies, the holds and the history, as the commands show them.
async fn stored_data(scenario: &Scenario) -> (Vec<Value>, Vec<Value>) {
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let inboxes = status["inboxes"].as_array().unwrap().iter();
    let policies = inboxes.map(|inbox| json!([inbox["name"], inbox["policy"]]));
    (policies.collect(), scenario.events("command").await)
}

#[tokio::test]
async fn the_inboxes_of_version_0_8_are_taken_over_under_traffic_with_their_filter() {
    let scenario = restore(Scenario::empty().await, VERSION_0_8).await;
    let filter = guard_state(&scenario).await["filter"].take();
    assert_eq!(scenario.problems().await, [UNSAVED]);

    scenario.app.execute(CREATE_WORK).await;
    let traffic = Traffic::start(&scenario.app, usual_claim, 100).await;
    let init = scenario.ok(&["init", "--json"]).await;
    traffic.assert_processed_once(&scenario.app).await;

    assert_eq!(init.steps().len(), 3, "{init:?}");
    assert_eq!(init.done("save_held_rows"), ["inbox_2027_03_01"]);
    assert_eq!(init.done("upgrade"), ["events", "inbox"]);
    assert_eq!(guard_state(&scenario).await["revision"], 6);
    let has_owners_rights = "select prosecdef from pg_proc where proname ~ '^keep_while_'";
    assert!(!scenario.app.value::<bool>(has_owners_rights).await);
    assert_eq!(init.json()["status"]["problems"], json!([]));
    assert_eq!(guard_state(&scenario).await["filter"], filter);
    check_filter(&scenario.admin).await.unwrap();

    // The next night copies the filter.
    scenario.skip_days(1);
    assert_eq!(scenario.run().await.done("reset_guard"), [""; 0]);
    check_filter(&scenario.admin).await.unwrap();
    for number in 1..=3 {
        assert_eq!(scenario.deliver(number).await, Ok(0));
    }
    assert_history_has_no_warning(&scenario).await;
}

#[tokio::test]
async fn the_data_of_each_revision_opens_whole_while_consumers_insert() {
    let claims: [Claim; 3] = [
        usual_claim,
        |number| usual_claim(number + 1_000_000).replace("inbox", "orders"),
        |number| {
            let id = later_message_id(2, number + 100);
            format!("insert into events (message_id, topic) values ('{id}', 'test')")
        },
    ];
    for dump in REVISIONS {
        // With two indexes, the 90 days of `orders` need a larger lock table.
        let server = Server::start(&[("max_locks_per_transaction", "128")]);
        let scenario = restore(Scenario::on(server).await, dump).await;
        let billing = scenario.admin.as_role("billing");
        let mut traffics = Vec::new();
        for (number, claim) in claims.into_iter().enumerate() {
            // Each inbox has its own table `work`, which a role's search path chooses.
            let role = format!("consumer_{number}");
            let setup = format!(
                "create role {role} login in role billing; create schema authorization {role};
                 alter role {role} set search_path = {role}, public"
            );
            scenario.admin.execute(&setup).await;
            let consumer = scenario.admin.as_role(&role);
            consumer.execute(CREATE_WORK).await;
            traffics.push((Traffic::start(&consumer, claim, 100).await, consumer));
        }

        // Since revision 4, a hold saves rows from its start.
        let has_saved_row = dump.contains("inboxd_hold");
        let mut expected = vec![UNSAVED, SHORTENED];
        expected.retain(|problem| *problem != UNSAVED || !has_saved_row);
        assert_eq!(scenario.problems().await, expected);
        let before = stored_data(&scenario).await;
        let retentions = before.0.iter().map(|inbox| &inbox[1]["retention"]);
        assert_eq!(Vec::from_iter(retentions), ["2days", "1day", "90days"]);
        assert_eq!(before.1.len(), 4);
        let run = scenario.run().await;
        assert_eq!(
            (run.done("reset_guard").len(), run.failures()),
            (0, Vec::new())
        );
        assert_eq!(scenario.problems().await, [SHORTENED]);
        assert_eq!(stored_data(&scenario).await, before);
        for (traffic, consumer) in traffics {
            traffic.assert_processed_once(&consumer).await;
        }

        for (inbox, day, number) in [("inbox", 0, 2), ("orders", 0, 9), ("events", 2, 3)] {
            let duplicate = insert_id(later_message_id(day, number)).replace("inbox", inbox);
            assert_eq!(attempt(&billing, &duplicate).await, Ok(0), "{inbox}");
        }
        let name = "select inboxd.register_consumer('orders', 'other')";
        assert_eq!(billing.value::<String>(name).await, "invoices");

        // The held day stays, and the others expire under their names.
        scenario.live_days(3).await;
        assert!(scenario.is_attached("inbox_2027_03_01").await);
        let saved = attempt(&billing, "table inboxd_partitions.inbox_held_20270301").await;
        assert_eq!(saved, Ok(has_saved_row.into()));
        assert!(!scenario.exists("inbox_2027_03_02").await);
        assert!(!scenario.exists("events_2027_03_01").await);
        if dump.contains("orders_id_seq") {
            let repeat = "insert into orders (id, message_id)
                values (1000000, gen_random_uuid()), (1000000, gen_random_uuid())";
            assert_eq!(attempt_and_roll_back(&billing, repeat).await, Ok(2));
            let index = "select from pg_indexes
                where tablename = 'orders_2027_03_07' and indexdef ~ '\\(id\\)'";
            assert_eq!(attempt(&billing, index).await, Ok(1));
        }
        scenario.ok(&["adopt", "--undo", "--inbox=orders"]).await;
    }
}

#[tokio::test]
async fn an_accepted_key_is_enforced_until_the_step_in_the_changelog_makes_it_a_plain_index() {
    let scenario = restore(Scenario::empty().await, ACCEPTED_KEY).await;
    scenario.app.execute(CREATE_WORK).await;
    let traffic = Traffic::start(&scenario.app, usual_claim, 100).await;
    assert_eq!(scenario.run().await.failures(), [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
    traffic.assert_processed_once(&scenario.app).await;

    let repeat = "insert into inbox (message_id, order_id)
        values (gen_random_uuid(), 1), (gen_random_uuid(), 1) on conflict do nothing";
    scenario.live_days(2).await;
    assert_eq!(attempt_and_roll_back(&scenario.app, repeat).await, Ok(1));
    assert_eq!(scenario.problems().await, [""; 0]);

    let changelog = include_str!("../../../../CHANGELOG.md");
    let step = changelog
        .split("```")
        .find(|it| it.contains("inboxd_serial_"));
    let step = step.unwrap().strip_prefix("sql").unwrap();
    scenario.app.psql(step).await.unwrap();
    scenario.live_days(2).await;
    assert_eq!(attempt_and_roll_back(&scenario.app, repeat).await, Ok(2));
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario.ok(&["adopt", "--undo", "--inbox=inbox"]).await;
    assert_eq!(attempt(&scenario.app, repeat).await, Ok(1));
}

#[tokio::test]
async fn the_saved_rows_of_revision_4_are_neither_lost_nor_saved_twice_while_consumers_insert() {
    // A release removed the trigger first, and then the table.
    for interrupted_removal in ["", "drop trigger inboxd_hold on inbox_2027_03_02"] {
        let scenario = restore(Scenario::empty().await, HOLDS_OF_REVISION_4).await;
        scenario.app.execute(interrupted_removal).await;
        let saved = async |day: u32| -> Vec<String> {
            let number = "right(saved_row ->> 'message_id', 1)";
            let query = format!("select array(select {number} from inbox_held_2027030{day})");
            scenario.app.value(&query).await
        };
        assert_eq!(scenario.problems().await, [""; 0]);

        scenario.app.execute(CREATE_WORK).await;
        let traffic = Traffic::start(&scenario.app, usual_claim, 100).await;
        assert_eq!(scenario.deliver(2).await, Ok(0));
        assert_eq!(scenario.run().await.failures(), [""; 0]);
        for number in [3, 12] {
            assert_eq!(scenario.deliver(number).await, Ok(0));
        }
        traffic.assert_processed_once(&scenario.app).await;
        assert_eq!(saved(1).await, ["1", "2", "3"]);
        assert_eq!(saved(2).await, ["b"]);

        let service = scenario.serve().await;
        assert_eq!(service.send("GET", "/v1/runs/5").await.status(), 200);
        drop(service);
        scenario.live_days(4).await;
        assert!(!scenario.exists("inbox_held_20270302").await);
        scenario.app.execute("truncate inbox_held_20270301").await;
        let loss = "inbox: the saved rows of Mon 1 Mar are gone";
        assert_eq!(scenario.problems().await, [loss]);
    }
}

#[tokio::test]
async fn the_control_schema_of_each_format_becomes_that_of_a_new_database() {
    let schema = async |scenario: &Scenario| {
        scenario
            .admin
            .schema(&["--schema=inboxd", "--no-privileges"])
            .await
    };
    let expected = schema(&Scenario::inbox().await).await;
    for dump in [VERSION_0_8].into_iter().chain(REVISIONS) {
        let scenario = restore(Scenario::empty().await, dump).await;
        scenario.run().await;
        assert_eq!(schema(&scenario).await, expected);
    }
}

/// Loads [`CONTROL_SCHEMA_2`], and damages the indexes again, because the restore has built them.
async fn restore_with_failing_tests() -> Scenario {
    let scenario = restore(Scenario::empty().await, CONTROL_SCHEMA_2).await;
    for inbox in ["inbox", "orders"] {
        let set_ready = |is_ready| {
            format!(
                "update pg_index set indisready = {is_ready}
                 where indrelid = '{inbox}_2027_03_01'::regclass"
            )
        };
        let rewrite = format!(
            "delete from inbox; insert into inbox values ('{}', 'test', null, '2027-03-01')",
            later_message_id(0, 1)
        );
        let rewrite = without_guard(&rewrite).replace("inbox", inbox);
        for statement in [set_ready(false), rewrite, set_ready(true)] {
            scenario.admin.execute(&statement).await;
        }
    }
    scenario
}

async fn count_marks(scenario: &Scenario) -> i64 {
    let query = "select count(*) from inboxd.events where description ~ 'accepted as new.*repair'";
    scenario.app.value(query).await
}

#[tokio::test]
async fn the_backoffs_the_gap_and_the_resume_of_control_schema_2_continue() {
    let scenario = restore_with_failing_tests().await;
    // A superuser sends no test insert, and so only has the stored gap.
    let status = scenario.inboxd_as("postgres", &["status", "--json"]);
    let problems = status.run().await.json()["problems"].take();
    assert_eq!(problems[0]["title"], NOT_RECOGNISED, "{problems}");

    // The fifth marks are due after 16 minutes, and the sixth after 32 more.
    for (minutes, marks) in [(0, 8), (15, 10), (20, 10), (15, 12)] {
        scenario.server.clock.step(TimeDelta::minutes(minutes));
        assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
        assert_eq!(count_marks(&scenario).await, marks, "after {minutes} more");
    }
    assert_eq!(scenario.events("exposure").await.len(), 1, "that of orders");
    let resume =
        "select from inboxd.pause, inboxd.events where description = 'resume' and at = until";
    assert_eq!(attempt(&scenario.app, resume).await, Ok(1));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backoff_of_control_schema_2_continues_while_a_pause_postpones_the_migration() {
    let scenario = restore_with_failing_tests().await;
    let pause = "insert into inboxd.pause (until, reason) values (now() + '1 hour', 'move')";
    scenario.app.execute(pause).await;
    let before = scenario.admin.schema(&["--schema=inboxd"]).await;
    for command in ["status", "run"] {
        let output = scenario.inboxd(&[command]).run().await;
        assert!(output.stdout.contains("are not recognised"), "{output:?}");
        assert_eq!(count_marks(&scenario).await, 8, "{command}");
    }
    assert_eq!(scenario.admin.schema(&["--schema=inboxd"]).await, before);
    let is_paused = "select from inboxd.pause where until > now() and reason = 'move'";
    assert_eq!(attempt(&scenario.app, is_paused).await, Ok(1));
    assert_eq!(scenario.events("exposure").await.len(), 1, "that of orders");
}

#[tokio::test]
async fn an_inbox_that_is_renamed_before_the_first_run_of_this_version_keeps_its_record() {
    let scenario = restore(Scenario::empty().await, REVISIONS[1]).await;
    scenario
        .app
        .execute("alter table orders rename to sales; alter table events rename to log")
        .await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [SHORTENED]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_subscriber_of_the_control_schema_keeps_replicating_through_its_migration() {
    let settings = [
        ("wal_level", "logical"),
        ("wal_sender_timeout", "0"),
        ("wal_receiver_timeout", "0"),
    ];
    let publisher = restore(Scenario::on(Server::start(&settings)).await, REVISIONS[1]).await;
    let subscriber = restore(Scenario::on(Server::start(&settings)).await, REVISIONS[1]).await;
    let publish = "create publication records for table inboxd.inboxes, inboxd.partitions";
    publisher.admin.execute(publish).await;
    let subscribe = format!(
        "create subscription records connection '{}' publication records with (copy_data = off)",
        publisher.admin.url
    );
    subscriber.admin.psql(&subscribe).await.unwrap();

    publisher.live_days(1).await;
    let new_row = "select from inboxd.partitions where name like '%inbox_2027_03_05'";
    subscriber.wait_for(new_row).await;
}
