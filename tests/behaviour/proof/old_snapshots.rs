//! Under REPEATABLE READ and SERIALIZABLE, a stored row that the snapshot cannot see raises 40001.
//! The trial inserts that find such rows never fail a new message.

use super::{ADOPT, keyless_table, store_in_month};
use crate::support::{
    gate::Gate,
    scenario::{Scenario, attempt, finish, insert, insert_on_day},
};

#[tokio::test]
async fn a_row_that_the_snapshot_cannot_see_raises_40001_in_an_open_and_in_a_closed_partition() {
    for level in ["repeatable read", "serializable"] {
        let scenario = Scenario::inbox().await;
        let begin = format!("set transaction isolation level {level}; select");
        let before_closing = scenario.open_transaction(&begin).await;
        let after_closing = scenario.open_transaction(&begin).await;
        let new = scenario.open_transaction(&begin).await;
        assert_eq!(scenario.deliver(2).await, Ok(1));

        scenario.skip_days(1);
        let result = finish(before_closing, &insert(2)).await;
        assert_eq!(result, Err("40001".into()), "{level}");
        scenario.live_days(2).await;
        let result = finish(after_closing, &insert(2)).await;
        assert_eq!(result, Err("40001".into()), "{level}");
        assert_eq!(finish(new, &insert(3)).await, Ok(1), "{level}");
    }
}

#[tokio::test]
async fn a_row_that_the_snapshot_cannot_see_raises_40001_in_a_later_partition() {
    let scenario = Scenario::inbox().await;
    let old = scenario.snapshot().await;
    scenario.app.execute(&insert_on_day(2, 1)).await;
    assert_eq!(finish(old, &insert(2)).await, Err("40001".into()));
}

#[tokio::test]
async fn another_unique_key_does_not_hide_an_invisible_row_from_the_trial_insert() {
    let scenario = Scenario::empty().await;
    scenario
        .app
        .execute(
            "create table inbox (other int unique, id int unique); insert into inbox values (1, 1)",
        )
        .await;
    scenario
        .ok(&[
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--key=id",
            "--accept-differences",
        ])
        .await;
    let old = scenario.snapshot().await;
    scenario
        .app
        .execute("insert into inbox values (2, 2)")
        .await;
    scenario.skip_days(2);
    assert_eq!(
        finish(old, "insert into inbox values (1, 2)").await,
        Err("40001".into())
    );
}

#[tokio::test]
async fn a_check_of_one_partition_does_not_hide_an_invisible_row_from_the_trial_insert() {
    let scenario = Scenario::inbox().await;
    scenario
        .app
        .execute("alter table inbox_2027_03_01 add check (topic = 'test')")
        .await;
    let old = scenario.snapshot().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.skip_days(1);
    assert_eq!(
        finish(old, &insert(2).replace("test", "other")).await,
        Err("23514".into())
    );
}

#[tokio::test]
async fn a_visible_row_in_the_own_partition_may_have_moved_since() {
    let scenario = Scenario::inbox().await;
    let old = scenario.snapshot().await;
    scenario.skip_days(1);
    assert_eq!(scenario.deliver(1).await, Ok(0));
    scenario.skip_days(-1);
    assert_eq!(finish(old, &insert(1)).await, Err("40001".into()));
}

#[tokio::test]
async fn a_snapshot_from_before_the_adoption_raises_40001() {
    let scenario = keyless_table().await;
    // The adoption waits for the snapshots that are older than its indexes, so this one is later.
    let gate = Gate::before_ddl(&scenario, "current_query() ~ 'rename to'").await;
    store_in_month(&scenario, 1, &[2]).await;
    let adoption = gate.stop(scenario.inboxd(&ADOPT)).await;
    let old = scenario.snapshot().await;
    store_in_month(&scenario, 1, &[1]).await;
    gate.open().await;
    adoption.await.unwrap().success();

    assert_eq!(finish(old, &insert(1)).await, Err("40001".into()));
}

#[tokio::test]
async fn columns_and_constraints_that_come_later_have_no_effect_on_the_guard() {
    let scenario = Scenario::inbox().await;
    let changes = "create table topics (name text primary key); insert into topics values ('test');
        alter table inbox drop processed_at, add payload int not null default 0,
            add day int, add hash int,  -- the names of variables in the guard
            add check (topic = 'test'), add foreign key (topic) references topics;
        alter table inbox alter payload drop default";
    scenario.app.execute(changes).await;
    for number in [2, 3] {
        scenario.skip_days(9);
        for (number, rows) in [(number, 1), (1, 0)] {
            let claim = insert(number)
                .replace("topic)", "topic, payload)")
                .replace("'test'", "'test', 1");
            assert_eq!(finish(scenario.snapshot().await, &claim).await, Ok(rows));
        }
        assert_eq!(scenario.run().await.failures(), [""; 0]);
    }
}

#[tokio::test]
async fn a_trial_insert_fails_no_new_message_that_the_table_would_accept() {
    let scenario = Scenario::empty().await;
    let tables = "
        create table topics (name text primary key);
        create table inbox (
            message_id int unique, position int unique, topic text references topics,
            number int generated always as identity,
            twice int generated always as (position * 2) stored);
        insert into inbox values (1, 1)";
    scenario.app.execute(tables).await;
    scenario
        .ok(&[&ADOPT[..], &["--accept-differences"]].concat())
        .await;
    scenario.skip_days(3);
    scenario.app.execute("drop table inbox_2027_03_03").await;

    for (case, statement) in [
        ("generated columns", "insert into inbox values (2, 2)"),
        ("a null key", "insert into inbox values (null, 3)"),
        (
            "another unique value that an earlier partition has",
            "insert into inbox values (4, 1)",
        ),
        (
            "a foreign key that holds only at the end of the statement",
            "with new as (insert into inbox values (5, 5, 'new') returning topic)
             insert into topics select topic from new",
        ),
    ] {
        let sql = format!("set transaction isolation level repeatable read; {statement}");
        assert_eq!(attempt(&scenario.app, &sql).await, Ok(1), "{case}");
    }
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(5));
}

#[tokio::test]
async fn a_new_message_does_not_wait_for_the_rewrite_of_a_closed_partition() {
    let scenario = Scenario::second_day().await;
    scenario.skip_days(1);
    let _rewrite = scenario.open_transaction("lock inbox_2027_03_01").await;
    let new = format!("set lock_timeout = '1s'; {}", insert(2));
    assert_eq!(finish(scenario.snapshot().await, &new).await, Ok(1));
}
