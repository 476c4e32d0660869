//! What people do to an inbox by hand must not make it process a message twice.

use crate::support::scenario::{FIRST_PARTITION, Scenario, attempt, commit, insert, message_id};

/// Adds message 2 to the first day behind the guard's back.
async fn add_while_detached(scenario: &Scenario) {
    let statements = format!(
        "alter table inbox detach partition {FIRST_PARTITION};
         insert into {FIRST_PARTITION} values ('{}', 'test', '2027-03-01 12:00Z');
         alter table inbox attach partition {FIRST_PARTITION}
             for values from ('2027-03-01Z') to ('2027-03-02Z')",
        message_id(2)
    );
    scenario.app.execute(&statements).await;
}

#[tokio::test]
async fn a_message_that_was_added_to_a_detached_day_is_found_after_a_run() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    add_while_detached(&scenario).await;
    assert_eq!(scenario.run().await.done("reopen"), ["inbox"]);
    assert_eq!(scenario.deliver(2).await, Ok(0));
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(2).await, Ok(0), "by the next filter");
}

#[tokio::test]
async fn a_message_that_was_added_to_a_detached_day_during_a_run_is_found() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    scenario.skip_days(1);
    // The closing waits for this writer, which is not in the way of a detach.
    let writer = scenario
        .open_transaction("lock inbox_2027_03_03 in row exclusive mode")
        .await;
    let meanwhile = async {
        scenario.wait_for_closing().await;
        add_while_detached(&scenario).await;
        commit(writer).await;
    };
    let (run, ()) = tokio::join!(scenario.run(), meanwhile);
    assert_eq!(run.done("filter"), ["inbox"]);
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
async fn a_message_that_an_existing_table_has_for_tomorrow_is_found() {
    let scenario = Scenario::empty().await;
    let table = format!(
        "create table inbox (message_id uuid not null, topic varchar(255) not null,
             processed_at timestamptz not null default now()) partition by range (processed_at);
         create table tomorrow partition of inbox (primary key (message_id))
             for values from ('2027-03-02Z') to ('2027-03-03Z');
         insert into inbox values ('{}', 'test', now() + interval '1 day')",
        message_id(1)
    );
    scenario.app.execute(&table).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_renamed_inbox_searches_its_own_days_and_not_those_of_its_successor() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    scenario
        .app
        .execute("alter table inbox rename to orders")
        .await;
    scenario.ok(&["init", "--inbox", "inbox"]).await;
    scenario.run().await;
    let into_orders =
        async |number| attempt(&scenario.app, &insert(number).replace("inbox", "orders")).await;
    assert_eq!(
        (into_orders(1).await, scenario.deliver(1).await),
        (Ok(0), Ok(1))
    );
    assert_eq!(
        (scenario.deliver(2).await, into_orders(2).await),
        (Ok(1), Ok(1))
    );
}

#[tokio::test]
async fn a_cleanup_job_cannot_delete_the_row_that_duplicates_conflict_with_under_them() {
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    let job = scenario
        .open_transaction("delete from inbox where topic = 'inboxd'")
        .await;
    let end_job = async {
        scenario
            .wait_for("select from pg_locks where not granted")
            .await;
        commit(job).await;
    };
    assert_eq!(tokio::join!(scenario.deliver(1), end_job).0, Ok(0));
}

#[tokio::test]
async fn a_table_with_the_name_of_a_filter_is_left_alone() {
    let scenario = Scenario::empty().await;
    let tables = "create table inbox_filter_0 as select 1; create table inbox_filter_3 as select 1";
    scenario.app.execute(tables).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.live_days(4).await;
    let rows = "select count(*) from inbox_filter_0, inbox_filter_3";
    assert_eq!(scenario.app.value::<i64>(rows).await, 1);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn two_inboxes_process_the_same_message_at_the_same_time() {
    let scenario = Scenario::inbox().await;
    scenario
        .inboxd(&["init"])
        .config("[[inbox]]\ntable = 'mail'")
        .run()
        .await
        .success();
    let _open = scenario.open_transaction(&insert(2)).await;
    let other = format!(
        "set lock_timeout = '1s'; {}",
        insert(2).replace("inbox", "mail")
    );
    assert_eq!(attempt(&scenario.app, &other).await, Ok(1));
}
