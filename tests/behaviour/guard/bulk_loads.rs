//! Only bulk loads pass the guard. A consumer's insert is checked, whatever its session has set.

use crate::support::{
    Server,
    consumer::ISOLATION_LEVELS,
    eventually,
    scenario::{
        Scenario, attempt, attempt_and_roll_back, attempt_on, insert, insert_on_day, message_id,
    },
};

const AS_REPLICA: &str = "set session_replication_role = replica";

/// The settings of a restore. `set search_path = ''` would make the path `""`, which is not empty.
const SKIP_BODIES: &str = "set check_function_bodies = off";
const EMPTY_PATH: &str = "do $$ begin perform set_config('search_path', '', false); end $$";

const BYPASSED: &str =
    "inbox: rows have bypassed the guard trigger, for example in a restore or bulk load";

/// An inbox with the messages 1 to 20 in a closed partition.
async fn closed_yesterday() -> Scenario {
    let scenario = Scenario::inbox().await;
    let messages: Vec<String> = (2..=20).map(insert).collect();
    scenario.app.execute(&messages.join(";")).await;
    scenario.live_days(1).await;
    scenario
}

async fn count_rows(scenario: &Scenario) -> i64 {
    scenario.app.value("select count(*) from inbox").await
}

#[tokio::test]
async fn a_plain_insert_is_checked_in_the_session_of_a_replica_or_of_a_restore() {
    let scenario = closed_yesterday().await;
    let as_restore = format!("{SKIP_BODIES}; {EMPTY_PATH}");
    let mut number = 0;
    for session in [AS_REPLICA, &as_restore] {
        for level in ISOLATION_LEVELS {
            number += 1;
            let deliveries = [number, 100 + number, 100 + number].map(insert).join(";");
            let deliveries = deliveries.replace("inbox", "public.inbox");
            let sql = format!("begin isolation level {level}; {session}; {deliveries}; commit");
            assert_eq!(attempt(&scenario.admin, &sql).await, Ok(1), "{sql}");
        }
    }
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_row_with_its_own_day_is_checked_if_the_owner_has_only_one_setting_of_a_restore() {
    let scenario = Scenario::inbox().await;
    for setting in [SKIP_BODIES, EMPTY_PATH] {
        let duplicate = format!("{setting}; {}", insert_on_day(1, 1));
        let result = attempt_and_roll_back(&scenario.app, &duplicate).await;
        assert_eq!(result, Ok(0), "{setting}");
    }
}

#[tokio::test]
async fn an_insert_is_checked_also_if_its_query_has_a_copy() {
    let scenario = closed_yesterday().await;
    let staging = format!(
        "create table staging (line text);
         create function deliver() returns trigger language plpgsql
             as $$ begin {}; return null; end $$;
         create trigger deliver after insert on staging execute function deliver();
         alter table staging enable always trigger deliver",
        insert(1)
    );
    scenario.admin.execute(&staging).await;

    for query in [
        "copy staging from program 'echo'".to_owned(),
        format!("copy staging to '/dev/null'; {}", insert(2)),
        format!("{}; copy staging to '/dev/null'", insert(3)),
        format!("copy ({} returning 1) to '/dev/null'", insert(4)),
    ] {
        let sql = format!("{AS_REPLICA}; {query}");
        attempt(&scenario.admin, &sql).await.unwrap();
        assert_eq!(count_rows(&scenario).await, 20, "{query}");
    }
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_copy_and_a_row_with_its_own_day_pass_and_are_reported_and_counted() {
    let scenario = closed_yesterday().await;
    let copy = format!(
        "COPY inbox (message_id, topic) from program 'echo {},again' csv",
        message_id(1)
    );
    let with_day = format!(
        "insert into inbox values ('{}', 'again', null, current_date + 1)",
        message_id(2)
    );

    for (load, doubled) in [(copy, "1 message was"), (with_day, "2 messages were")] {
        let sql = format!("begin; {AS_REPLICA}; {load}; commit");
        assert_eq!(attempt(&scenario.admin, &sql).await, Ok(1));
        assert_eq!(scenario.problems().await, [BYPASSED]);

        scenario.inboxd(&["run"]).run().await;
        let warning = format!("inbox: {doubled} accepted twice");
        assert_eq!(scenario.problems().await, [warning]);
        scenario.ok(&["acknowledge", "--doubled"]).await;
    }
}

#[tokio::test]
async fn the_first_rows_of_an_inbox_are_found_although_they_were_loaded() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init"]).await;
    let load = format!("{AS_REPLICA}; {}", insert_on_day(1, 1));
    assert_eq!(attempt(&scenario.admin, &load).await, Ok(1));
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn two_loads_do_not_wait_for_each_other() {
    let scenario = Scenario::inbox().await;
    let load = |number| format!("begin; {AS_REPLICA}; {}", insert_on_day(number, 1));
    let mut first = scenario.admin.connect().await;
    assert_eq!(attempt_on(&mut first, &load(2)).await, Ok(1));
    let second = format!("set lock_timeout = '1s'; {}", load(3));
    assert_eq!(attempt(&scenario.admin, &second).await, Ok(1));
}

/// An error in a trigger would stop the replication, and the WAL would fill the publisher's disk.
#[tokio::test]
#[ignore = "slow"]
async fn no_trigger_stops_the_replication_into_a_read_only_inbox() {
    let scenario = Scenario::on(Server::start(&[("wal_level", "logical")])).await;
    scenario.ok(&["init"]).await;
    let publisher = scenario.server.database().await;
    let table = "create table inbox (message_id uuid, topic text, inbox_day date default now());
        alter table inbox replica identity full; create publication feed for table inbox";
    publisher.execute(table).await;
    let slot = "select pg_create_logical_replication_slot('feed', 'pgoutput')";
    publisher.execute(slot).await;
    let subscribe = format!(
        "alter database postgres set default_transaction_read_only = on;
         create subscription feed connection '{}' publication feed
         with (create_slot = false, copy_data = false)",
        publisher.url
    );
    scenario.admin.execute(&subscribe).await;
    let start_of_log = scenario.server.log().len();

    let rows = "select coalesce(string_agg(message_id::text, ' '), '') from inbox";
    for change in [
        &insert(1),
        "update inbox set message_id = gen_random_uuid()",
        "truncate inbox",
    ] {
        publisher.execute(change).await;
        let published: String = publisher.value(rows).await;
        eventually(change, async || {
            let log = scenario.server.log().split_off(start_of_log);
            assert!(!log.contains("ERROR:"), "{log}");
            (scenario.admin.value::<String>(rows).await == published).then_some(())
        })
        .await;
    }
}
