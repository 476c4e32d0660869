//! `--forget` finds a message's saved copies, respects their holds, and outlasts short locks.

use super::*;
use crate::support::{Program, Server, eventually, gate::Gate};

fn forget(scenario: &Scenario, number: u32) -> Program {
    let id = message_id(number).to_string();
    scenario.inboxd(&["message", &id, "--forget", "--reason=test"])
}

/// Waits until a statement of inboxd has failed for lack of a lock.
async fn wait_for_failed_attempt(scenario: &Scenario) {
    eventually("a failed attempt", async || {
        scenario.server.log().find("due to lock timeout")
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_saved_copy_is_forgotten_under_a_publication_of_all_tables_and_on_its_subscriber() {
    let settings = [
        ("wal_level", "logical"),
        ("wal_sender_timeout", "0"),
        ("wal_receiver_timeout", "0"),
    ];
    let scenario = Scenario::on(Server::start(&settings)).await;
    scenario.ok(&["init", "--ahead=1"]).await;
    let deliver = [insert(1), insert(2)].join(";");
    scenario.app.execute(&deliver).await;
    scenario.live_days(1).await;
    scenario.ok(HOLD).await;
    scenario.app.execute(&deliver).await;
    scenario.ok(RELEASE).await;

    let subscriber = Scenario::on(Server::start(&settings)).await;
    let schema = scenario.admin.dump(&["--schema-only"]).await;
    subscriber.admin.psql(&schema).await.unwrap();
    let publish = "create publication everything for all tables";
    scenario.admin.execute(publish).await;
    let subscribe = format!(
        "create subscription everything connection '{}' publication everything
         with (copy_data = false)",
        scenario.admin.url
    );
    subscriber.admin.execute(&subscribe).await;
    let rows = format!("select json_agg(saved.*)::text from {SAVED} as saved");
    let rows: String = scenario.app.value(&rows).await;
    let copy = format!(
        "insert into {SAVED} select * from json_populate_recordset(null::{SAVED}, '{rows}')"
    );
    subscriber.admin.execute(&copy).await;

    forget(&scenario, 1).run().await.success();
    assert_eq!(saved(&scenario).await, [2]);
    eventually("the subscriber", async || {
        (saved(&subscriber).await == [2]).then_some(())
    })
    .await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.ok(HOLD).await;
    let problems = scenario.problems().await;
    assert!(
        problems.iter().all(|it| !it.contains("saved")),
        "{problems:?}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_copy_that_was_saved_before_a_rename_of_the_key_is_held_and_then_forgotten() {
    let rename = "alter table inbox rename id to event_id";
    let drop_and_rename = format!("alter table inbox drop cause; {rename}");
    for (migration, left) in [(rename, 2), (&drop_and_rename, 3)] {
        let scenario = Scenario::empty().await;
        let table = "create table inbox (cause text, id text primary key, effect text);
            insert into inbox values (null, 'a', null), ('a', 'b', 'a'), (null, 'c', null)";
        scenario.app.execute(table).await;
        scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
        scenario.skip_days(2);
        scenario.ok(HOLD).await;
        let deliver = "insert into inbox (id) values ('a'), ('b'), ('c'), ('new')
            on conflict do nothing";
        assert_eq!(attempt(&scenario.app, deliver).await, Ok(1));
        scenario.app.execute(migration).await;
        scenario.run().await;

        let forget = |id| scenario.inboxd(&["message", id, "--forget", "--reason=test"]);
        forget("a").run().await.fails(1, "has a retention hold");
        forget("new").run().await.success();
        scenario.ok(RELEASE).await;
        let text = forget("a").run().await.success().stdout;
        assert!(text.contains("inbox_held_20270302 may be a copy"), "{text}");

        let ids = "select array(select saved_row ->> 'id' from inbox_held_20270302 order by 1)";
        let ids: Vec<String> = scenario.app.value(ids).await;
        assert_eq!(ids, ["a", "b", "c"][3 - left..]);
    }
}

#[tokio::test]
async fn forgetting_outlasts_the_row_lock_of_a_consumer() {
    let scenario = Scenario::inbox().await;
    let consumer = scenario.open_transaction("table inbox for update").await;
    let forgetting = tokio::spawn(forget(&scenario, 1).run());
    wait_for_failed_attempt(&scenario).await;
    commit(consumer).await;
    forgetting.await.unwrap().success();
    assert_eq!(scenario.deliver(1).await, Ok(1));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_moves_into_a_held_partition_during_an_attempt_is_not_forgotten() {
    let scenario = Scenario::second_day().await;
    scenario.ok(&["hold", "2027-03-03"]).await;
    let stop_before_delete = "
        create function stop() returns trigger language plpgsql
            as 'begin perform public.gate(); return null; end';
        create trigger stop before delete on inbox execute function stop()";
    scenario.app.execute(stop_before_delete).await;
    let gate = Gate::new(&scenario).await;

    // These settings let the row move without the lock on its key, after the delete has begun.
    let forgetting = gate.stop(forget(&scenario, 1)).await;
    let move_row = "set local session_replication_role = replica; set local inboxd.guarded = undo;
        update inbox set inbox_day = '2027-03-03'";
    scenario.admin.execute(move_row).await;
    gate.open().await;
    forgetting.await.unwrap().fails(1, "has a retention hold");
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(1));
}
