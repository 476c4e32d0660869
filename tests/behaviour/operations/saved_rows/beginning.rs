//! `hold` succeeds only once rows are being saved, and says what has left before.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::*;
use crate::support::{
    gate::start_command,
    scenario::attempt_on,
    succeeded,
    traffic::{CREATE_WORK, deliver_all, usual_claim},
};

/// The first command in a text.
fn command_in(text: &str) -> &str {
    text.split('`').nth(1).expect(text)
}

#[tokio::test]
async fn a_hold_that_gets_no_lock_fails_keeps_its_partition_and_prints_a_command_that_works() {
    let scenario = second_day(GUARDED).await;
    let service = scenario.serve().await;
    scenario.ok(&["pause", "--for=1h"]).await;
    let writer = scenario.open_transaction(&insert(1)).await;
    let path = format!("/v1/inboxes/inbox/partitions/{FIRST_DAY}/hold");
    let response = service.send("PUT", &path).await;
    assert_eq!(response.status(), 503);
    let body = response.text().await.unwrap();
    assert!(body.contains("is kept") && body.contains("`inboxd hold"));
    drop(service);
    scenario.ok(&["resume"]).await;

    let hold = scenario.inboxd(HOLD).run().await;
    hold.fails(1, "is kept, but the rows that leave it are not being saved");
    hold.fails(1, "schedule.lock_timeout");
    assert_eq!(scenario.problems().await, [NOT_SAVED]);
    let command = command_in(&hold.stderr);
    assert_eq!(command_in(&scenario.remedy().await), command);
    drop(writer);

    // This transaction ends only once the command waits for it.
    let writer = scenario.open_transaction(&insert(1)).await;
    let arguments: Vec<&str> = command.split(' ').skip(1).collect();
    let hold = start_command(&scenario, scenario.inboxd(&arguments)).await;
    commit(writer).await;
    hold.await.unwrap().success();
    assert_eq!(scenario.deliver(2).await, Ok(0));
    assert_eq!(saved(&scenario).await, [2]);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_run_begins_to_save_the_rows_of_a_hold_that_has_failed() {
    let scenario = second_day(GUARDED).await;
    let writer = scenario.open_transaction(&insert(1)).await;
    scenario.inboxd(HOLD).run().await.fails(1, "is kept");
    commit(writer).await;

    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
    assert_eq!(saved(&scenario).await, [2]);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn beside_busy_consumers_a_hold_that_has_succeeded_loses_no_row() {
    const CONSUMERS: u32 = 6;
    const ROWS: u32 = 3_000;
    let update = "update inbox set topic = 'done' where message_id = md5('NUMBER')::uuid";
    for work in [
        "select pg_sleep(0.2)".to_owned(),
        format!("{update}; select pg_sleep(0.5)"),
    ] {
        let scenario = Scenario::inbox().await;
        scenario.app.execute(CREATE_WORK).await;
        let stored = deliver_all(&scenario.app, usual_claim, 0..ROWS).await;
        assert_eq!(stored, Ok(ROWS.into()));
        scenario.live_days(1).await;

        let is_stopped = Arc::new(AtomicBool::new(false));
        let mut consumers = Vec::new();
        for first in 0..CONSUMERS {
            let mut session = scenario.app.connect().await;
            let (work, is_stopped) = (work.clone(), is_stopped.clone());
            consumers.push(tokio::spawn(async move {
                // The transactions must not end together, or the lock would be free in between.
                let delay = format!("select pg_sleep({first} * 0.083)");
                attempt_on(&mut session, &delay).await.unwrap();
                for number in (first..ROWS).step_by(CONSUMERS as usize) {
                    let work = work.replace("NUMBER", &number.to_string());
                    let replay = format!("{} on conflict do nothing; {work}", usual_claim(number));
                    attempt_on(&mut session, &replay).await.unwrap();
                    if is_stopped.load(Ordering::Relaxed) {
                        break;
                    }
                }
            }));
        }
        let have_moved = "select from inbox_2027_03_02 offset 12";
        scenario.wait_for(have_moved).await;

        let hold = scenario.inboxd(HOLD).run().await;
        if hold.code != Some(0) {
            succeeded(scenario.shell(command_in(&hold.stderr), &[]).await);
        }
        let remember = format!("create table held as select message_id from {FIRST_PARTITION}");
        assert_ne!(attempt(&scenario.app, &remember).await.unwrap(), 0);
        is_stopped.store(true, Ordering::Relaxed);
        for consumer in consumers {
            consumer.await.unwrap();
        }
        deliver_all(&scenario.app, usual_claim, 0..ROWS)
            .await
            .unwrap();

        let missing = format!(
            "table held except select message_id from {FIRST_PARTITION}
             except select (saved_row ->> 'message_id')::uuid from {SAVED}"
        );
        assert_eq!(attempt(&scenario.app, &missing).await, Ok(0));
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
async fn a_hold_says_about_how_many_rows_have_left_without_a_copy() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init"]).await;
    scenario.app.execute(CREATE_WORK).await;
    let deliver = async |numbers| deliver_all(&scenario.app, usual_claim, numbers).await;
    assert_eq!(deliver(0..100).await, Ok(100));
    scenario.live_days(1).await;

    // The rows that the first hold saves are not counted for the second.
    for (unsaved, saved, expected) in [(0..40, 40..70, 40..45), (70..80, 80..90, 50..55)] {
        let is_counted = format!(
            "select from pg_stat_user_tables where relname = '{FIRST_PARTITION}' and n_tup_del >= {}",
            unsaved.end
        );
        assert_eq!(deliver(unsaved).await, Ok(0));
        scenario.wait_for(&is_counted).await;
        let text = scenario.ok(HOLD).await.stdout;
        let note = text.lines().last().unwrap();
        let rows = note.split(' ').nth(1).unwrap().parse().expect(note);
        assert!(expected.contains(&rows), "{text}");
        assert!(note.contains("keep_while"), "{text}");
        let events = scenario.events("run").await;
        assert_eq!(events.last().unwrap()["description"], note);

        assert_eq!(deliver(saved).await, Ok(0));
        let again = scenario.ok(HOLD).await.stdout;
        assert!(!again.contains("About"), "{again}");
        scenario.ok(RELEASE).await;
    }
}

#[tokio::test]
async fn a_second_hold_asks_for_no_lock_that_a_reader_of_the_saved_rows_would_block() {
    let scenario = second_day(GUARDED).await;
    let secure = "alter table inbox enable row level security";
    scenario.app.execute(secure).await;
    scenario.run().await;
    scenario.ok(HOLD).await;

    // Duplicates would queue behind such a request, and the command would fail.
    let both = format!("table inbox; table {SAVED}");
    let reader = scenario.open_transaction(&both).await;
    scenario.ok(RELEASE).await;
    scenario.ok(HOLD).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    commit(reader).await;
    assert_eq!(saved(&scenario).await, [1]);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_hold_takes_over_no_table_that_only_has_the_name_of_its_saved_rows() {
    let scenario = second_day(GUARDED).await;
    let create = format!("create table {SAVED} (saved_at timestamptz, saved_row json)");
    scenario.app.execute(&create).await;
    scenario.inboxd(HOLD).run().await.fails(1, "Rename that");

    let rename = format!("alter table {SAVED} rename to theirs");
    scenario.app.execute(&rename).await;
    scenario.ok(HOLD).await;
}
