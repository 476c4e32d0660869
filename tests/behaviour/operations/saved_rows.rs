//! A hold loses no row: those that leave its partition are saved, and stay as long as it does.

mod beginning;
mod ending;
mod forgetting;
mod model;
mod several_holds;
mod tenants;

use crate::support::{
    Database,
    scenario::{
        FIRST_DAY, FIRST_PARTITION, GUARDED, Scenario, UUIDV7, attempt, commit, finish, insert,
        message_id,
    },
};

const HOLD: &[&str] = &["hold", FIRST_DAY];
const RELEASE: &[&str] = &["release", FIRST_DAY];
const SAVED: &str = "inboxd_partitions.inbox_held_20270301";
const NOT_SAVED: &str = "inbox: the rows that leave a held partition are not being saved";
const GONE: &str = "inbox: the messages of Mon 1 Mar are gone";

/// Makes the first partition due for removal on the third day.
const SHORT: [&str; 3] = ["--retention=1d", "--removal-delay=0s", "--ahead=1"];

/// An inbox on its second day, with the messages 1 to 3 in its first partition.
async fn second_day(mode: &str) -> Scenario {
    let scenario = Scenario::inbox_with(&[&SHORT[..], &[mode]].concat()).await;
    for number in [2, 3] {
        assert_eq!(scenario.deliver(number).await, Ok(1));
    }
    scenario.live_days(1).await;
    scenario
}

/// The numbers of the messages in a table of saved rows.
async fn saved_in(database: &Database, table: &str) -> Vec<i32> {
    // PostgreSQL's JSON operators refuse a row that contains the character 0.
    let number = r#"substring(saved_row::text from '"message_id":"[^"]*([^"]{4})"')::int"#;
    let query = format!("select array(select {number} from {table} order by 1)");
    database.value(&query).await
}

async fn saved(scenario: &Scenario) -> Vec<i32> {
    saved_in(&scenario.app, SAVED).await
}

/// The tables, functions and triggers that exist for holds.
async fn objects_of_holds(scenario: &Scenario) -> Vec<String> {
    let query = "select array(
        select relname::text from pg_class where relname ~ '_held_'
        union all select proname::text from pg_proc where proname ~ '_save_row$'
        union all select tgname::text from pg_trigger where tgname = 'inboxd_hold')";
    scenario.admin.value(query).await
}

fn delete(number: u32) -> String {
    format!(
        "delete from inbox where message_id = '{}'",
        message_id(number)
    )
}

#[tokio::test]
async fn replayed_and_deleted_rows_are_saved_until_the_release_and_go_with_their_day() {
    for (mode, expected) in [(GUARDED, &[1, 2][..]), (UUIDV7, &[2])] {
        let scenario = second_day(mode).await;
        assert_eq!(objects_of_holds(&scenario).await, [""; 0]);
        let text = scenario.ok(HOLD).await.stdout;
        assert!(text.contains(SAVED), "{text}");

        let replay = format!(
            "begin; set constraints all immediate; {}; commit",
            insert(1)
        );
        assert_eq!(attempt(&scenario.app, &replay).await, Ok(0));
        assert_eq!(attempt(&scenario.app, &delete(2)).await, Ok(1));
        scenario.live_days(3).await;
        assert!(!scenario.exists("inbox_2027_03_02").await);
        assert_eq!(saved(&scenario).await, expected);
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(saved(&scenario).await, expected, "after a test insert");

        scenario.ok(RELEASE).await;
        assert_eq!(attempt(&scenario.app, &delete(3)).await, Ok(1));
        assert_eq!(saved(&scenario).await, expected);
        assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
        assert_eq!(objects_of_holds(&scenario).await, [""; 0]);
    }
}

#[tokio::test]
async fn rows_are_saved_whatever_becomes_of_names_and_columns() {
    let scenario = second_day(GUARDED).await;
    scenario.ok(HOLD).await;
    let migration = r#"alter table inbox_2027_03_01 rename to evidence;
        alter table inbox drop processed_at, add payload json default '{"b": 1, "a": "\u0000"}',
          alter topic type varchar(20)"#;
    scenario.app.execute(migration).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    let row = format!("select saved_row::text from {SAVED}");
    let row: String = scenario.app.value(&row).await;
    assert!(
        row.contains(r#""payload":{"b": 1, "a": "\u0000"}"#),
        "{row}"
    );

    let rename = "alter schema inboxd_partitions rename to days;
        alter table inbox rename to orders";
    scenario.app.execute(rename).await;
    scenario
        .app
        .execute(&delete(2).replace("inbox", "orders"))
        .await;
    scenario.live_days(2).await;
    let moved = "days.inbox_held_20270301";
    assert_eq!(saved_in(&scenario.app, moved).await, [1, 2]);
    let drop = attempt(&scenario.app, &format!("drop table {moved}")).await;
    assert_eq!(drop, Err("2BP01".into()));

    scenario.ok(RELEASE).await;
    scenario.run().await;
    assert_eq!(objects_of_holds(&scenario).await, ["inbox_held_20270301"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dump_has_the_saved_rows_and_its_restore_saves_further_ones() {
    let scenario = second_day(GUARDED).await;
    scenario.ok(HOLD).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    let dump = scenario.app.dump(&[]).await;

    let scenario = scenario.in_new_database("").await;
    scenario.app.psql(&dump).await.unwrap();
    assert_eq!(scenario.deliver(2).await, Ok(0));
    scenario.live_days(3).await;
    assert_eq!(saved(&scenario).await, [1, 2]);
    scenario.ok(RELEASE).await;
    scenario.run().await;
    assert_eq!(objects_of_holds(&scenario).await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn after_a_restore_without_comments_an_adoption_keeps_the_policy_and_the_hold() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = second_day(mode).await;
        scenario.ok(HOLD).await;
        scenario.app.execute(&delete(1)).await;
        let dump = scenario.app.dump(&["--no-comments"]).await;

        let scenario = scenario.in_new_database("").await;
        scenario.app.psql(&dump).await.unwrap();
        let problems = scenario.problems().await;
        assert_eq!(problems, ["inbox: the table is not an inbox"]);
        let adopt = scenario.inboxd(&["adopt", "--inbox=inbox", "--yes"]);
        adopt.without_test_defaults().run().await.success();
        scenario.app.execute(&delete(2)).await;
        assert_eq!(scenario.deliver(3).await, Ok(0));
        scenario.live_days(4).await;
        assert_eq!(scenario.problems().await, [""; 0]);
        assert!(!scenario.exists("inbox_2027_03_02").await);
        assert_eq!(saved(&scenario).await[..2], [1, 2]);

        scenario.ok(RELEASE).await;
        assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
        assert_eq!(objects_of_holds(&scenario).await, [""; 0]);
    }
}

#[tokio::test]
async fn only_those_who_may_read_the_partition_may_read_its_saved_rows() {
    let scenario = second_day(GUARDED).await;
    let roles = "create role reader login; create role writer login;
        create role everything login in role pg_read_all_data;
        grant select on inbox to reader; grant insert on inbox to writer;
        grant usage on schema inboxd_partitions to writer;
        alter default privileges for role app grant select on tables to writer";
    scenario.admin.execute(roles).await;
    scenario.ok(HOLD).await;
    let replay = attempt(&scenario.admin.as_role("writer"), &insert(1)).await;
    assert_eq!(replay, Ok(0));

    let read = async |role| attempt(&scenario.admin.as_role(role), &format!("table {SAVED}")).await;
    let denied = Err("42501".to_owned());
    assert_eq!(read("reader").await, Ok(1));
    assert_eq!(read("writer").await, denied);
    assert_eq!(read("everything").await, Ok(1));

    let secure = "alter table inbox enable row level security;
        create policy only_inserts on inbox for insert with check (true)";
    scenario.app.execute(secure).await;
    scenario.run().await;
    assert_eq!(read("reader").await, denied);
    assert_eq!(read("everything").await, Ok(0));

    scenario.ok(RELEASE).await;
    scenario.ok(HOLD).await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
    assert_eq!(read("reader").await, denied);
    assert_eq!(read("everything").await, Ok(0));
}

#[tokio::test]
async fn a_transaction_from_before_the_hold_must_retry_and_loses_no_row() {
    let scenario = second_day(GUARDED).await;
    let before_any_hold = scenario.snapshot().await;
    scenario.ok(HOLD).await;
    let during_first_hold = scenario.snapshot().await;
    scenario.ok(RELEASE).await;
    let between_holds = scenario.snapshot().await;
    scenario.ok(HOLD).await;
    let too_old = finish(before_any_hold, &insert(1)).await;
    assert_eq!(too_old, Err("40001".into()));

    // These see the table, which stays from one hold to the next.
    assert_eq!(finish(during_first_hold, &insert(1)).await, Ok(0));
    assert_eq!(finish(between_holds, &insert(2)).await, Ok(0));
    assert_eq!(saved(&scenario).await, [1, 2]);
}

#[tokio::test]
async fn a_hold_without_a_trigger_is_protected_by_the_next_run() {
    let scenario = second_day(GUARDED).await;
    let first_format = format!(
        r#"comment on table {FIRST_PARTITION}
           is 'Managed by inboxd: {{"holds":{{"{FIRST_DAY}":"audit"}}}}'"#
    );
    let disable = format!("alter table {FIRST_PARTITION} disable trigger inboxd_hold");
    for (number, change) in [(1, first_format), (2, disable)] {
        scenario.app.execute(&change).await;
        assert_eq!(scenario.problems().await, [NOT_SAVED]);
        scenario.run().await;
        assert_eq!(scenario.deliver(number).await, Ok(0));
    }
    assert_eq!(saved(&scenario).await, [1, 2]);
}

#[tokio::test]
async fn a_hold_outlives_the_comment_on_its_partition() {
    let scenario = second_day(GUARDED).await;
    scenario.ok(HOLD).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    let replace = format!("comment on table {FIRST_PARTITION} is 'Ours'");
    scenario.app.execute(&replace).await;
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    assert_eq!(status["inboxes"][0]["holds"][FIRST_DAY], "");
    scenario.live_days(1).await;
    scenario.follow_remedy().await;
    scenario.live_days(1).await;
    assert_eq!(saved(&scenario).await, [1]);

    scenario.ok(RELEASE).await;
    assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
    assert_eq!(objects_of_holds(&scenario).await, [""; 0]);
}

#[tokio::test]
async fn a_held_message_cannot_be_forgotten_even_in_a_partition_of_the_adopted_table() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text)
          partition by hash (message_id);
        create table part partition of inbox for values with (modulus 1, remainder 0)";
    scenario.app.execute(table).await;
    for number in [1, 2] {
        assert_eq!(scenario.deliver(number).await, Ok(1));
    }
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=7d"])
        .await;
    for day in ["2027-02-10", "2027-02-11"] {
        scenario.ok(&["hold", day]).await;
    }
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_eq!(scenario.deliver(3).await, Ok(1));

    let forget = async |number| {
        let id = message_id(number).to_string();
        let command = ["message", &id, "--forget", "--reason=test"];
        scenario.inboxd(&command).run().await
    };
    forget(3).await.success();
    scenario.ok(&["release", "2027-02-10"]).await;
    for number in [1, 2] {
        forget(number).await.fails(1, "has a retention hold");
    }
    let saved = saved_in(&scenario.app, "inbox_held_20270228").await;
    assert_eq!(saved, [1]);

    scenario.ok(&["release", "2027-02-11"]).await;
    for number in [1, 2] {
        forget(number).await.success();
    }
    let saved = saved_in(&scenario.app, "inbox_held_20270228").await;
    assert_eq!(saved, [0; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_loss_of_a_held_and_expired_day_is_reported_and_spares_its_saved_rows() {
    for (mode, accident) in [
        (GUARDED, "truncate inbox_2027_03_01"),
        (GUARDED, "drop table inbox_2027_03_01"),
        (UUIDV7, "truncate inbox_2027_03_01"),
        (
            UUIDV7,
            "drop table inbox_2027_03_01; drop schema inboxd cascade",
        ),
    ] {
        let scenario = second_day(mode).await;
        scenario.ok(HOLD).await;
        scenario.app.execute(&delete(1)).await;
        scenario.live_days(2).await;
        scenario.app.execute(accident).await;
        scenario.inboxd(&["run"]).run().await;
        assert_eq!(scenario.problems().await, [GONE], "{accident}");

        scenario.follow_remedy().await;
        scenario.live_days(1).await;
        assert_eq!(scenario.problems().await, [""; 0], "{accident}");
        assert_eq!(saved(&scenario).await, [1], "{accident}");
    }
}

#[tokio::test]
async fn the_release_of_a_dropped_and_expired_day_ends_its_alarm() {
    let scenario = second_day(GUARDED).await;
    scenario.ok(HOLD).await;
    scenario.live_days(1).await;
    scenario.app.execute("drop table inbox_2027_03_01").await;
    assert_eq!(scenario.problems().await, [GONE]);
    scenario.ok(RELEASE).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert!(scenario.exists(SAVED).await);
}

#[tokio::test]
async fn a_hold_adds_no_table_to_a_publication_during_a_pause() {
    let scenario = second_day(GUARDED).await;
    let publish = "create publication everything for all tables";
    scenario.admin.execute(publish).await;
    scenario.ok(&["pause", "--for=1h"]).await;
    let hold = scenario.inboxd(HOLD).run().await;
    hold.fails(1, "a publication would include");
    scenario.run().await;
    assert!(!scenario.exists(SAVED).await);
    assert!(scenario.problems().await.contains(&NOT_SAVED.into()));

    scenario.ok(&["resume"]).await;
    scenario.run().await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    scenario.ok(&["pause", "--for=1h"]).await;
    assert_eq!(saved(&scenario).await, [1]);

    scenario.admin.execute("drop publication everything").await;
    scenario.ok(&["hold", "2027-03-02"]).await;
    scenario.ok(RELEASE).await;
    scenario.app.execute(&delete(1)).await;
    assert_eq!(saved_in(&scenario.app, "inbox_held_20270302").await, [1]);
}

#[tokio::test]
async fn neither_an_undo_nor_the_end_of_a_dropped_inbox_takes_the_rows_of_a_hold() {
    let scenario = second_day(GUARDED).await;
    scenario.ok(HOLD).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));

    let drop = format!("drop table {FIRST_PARTITION}");
    scenario.app.execute(&drop).await;
    let undo = scenario.inboxd(&["adopt", "--undo", "--inbox=inbox"]);
    undo.run().await.fails(1, "has a retention hold");

    scenario.app.execute("drop table inbox").await;
    let text = scenario.ok(&["unmanage", "--inbox=inbox"]).await.stdout;
    assert!(text.contains(&format!("stay in {SAVED}")), "{text}");
    assert_eq!(saved(&scenario).await, [1]);
}

#[tokio::test]
async fn the_release_of_a_day_that_is_in_an_archive_stops_the_saving_and_drops_nothing() {
    let scenario = second_day(GUARDED).await;
    scenario.ok(HOLD).await;
    scenario.app.execute(&delete(1)).await;
    scenario.live_days(2).await;
    let archive = format!(
        "create table archive (like inbox) partition by range (inbox_day);
         alter table inbox detach partition {FIRST_PARTITION};
         alter table archive attach partition {FIRST_PARTITION} default"
    );
    scenario.app.execute(&archive).await;

    scenario.ok(RELEASE).await;
    scenario.live_days(1).await;
    assert_eq!(attempt(&scenario.app, "delete from archive").await, Ok(2));
    assert_eq!(saved(&scenario).await, [1]);
    assert_eq!(scenario.problems().await, [""; 0]);
}
