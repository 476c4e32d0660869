//! pg_repack and pg_partman.

use crate::support::{
    comparison::*,
    scenario::{attempt, insert},
};

#[tokio::test]
async fn pg_repack_has_the_same_outcome_as_on_an_ordinary_table() {
    compare(include_str!("pg_repack.sql"), 3).await;
}

#[tokio::test]
async fn no_message_is_lost_by_the_remedy_for_a_running_pg_repack() {
    let scenario = templates().await;
    let inbox = Subject::copy(&scenario, "postgres", "shop").await;
    inbox.admin.execute("create extension pg_repack").await;
    // pg_repack creates its trigger, and then waits for older transactions.
    let mut older = inbox.app.connect().await;
    attempt_on(&mut older, "begin; select txid_current()")
        .await
        .unwrap();
    let repack = inbox.execute("$ pg_repack -t inboxd_partitions.inbox_2027_03_03");
    let meanwhile = async {
        inbox
            .admin
            .wait_for("select from pg_trigger where tgname = 'repack_trigger'")
            .await;
        let problems = inbox.problems().await;
        assert!(
            problems[0]["remedy"].to_string().contains("repack_trigger"),
            "{problems:?}"
        );
        inbox.follow_remedies(&problems).await;
        let triggers = "select count(*) from pg_trigger where tgenabled = 'D'";
        assert_eq!(inbox.admin.value::<i64>(triggers).await, 0);
        assert_eq!(
            deliver_all(&inbox.app, usual_claim, 0..STORED + 100).await,
            Ok(100)
        );
        drop(older);
    };
    assert_eq!(tokio::join!(repack, meanwhile).0, Ok(()));
    assert_eq!(
        deliver_all(&inbox.app, usual_claim, 0..STORED + 100).await,
        Ok(0)
    );
    assert_eq!(inbox.problems().await, [Value::Null; 0]);
}

#[tokio::test]
async fn of_a_key_that_a_partitioned_table_has_twice_only_one_row_moves() {
    let scenario = Scenario::empty().await;
    let partman = "create schema partman; create extension pg_partman schema partman;
        create table inbox (id serial, message_id uuid not null, topic text,
            at timestamptz default clock_timestamp(), primary key (id, at), unique (at, message_id))
            partition by range (at);
        select partman.create_parent('public.inbox', 'at', 'native', 'daily')";
    scenario
        .admin
        .execute(&format!("{partman}; {0}; {0}", insert(1)))
        .await;
    let command = async |arguments: &[&str]| scenario.inboxd_as("postgres", arguments).run().await;
    command(&["adopt", "--inbox=inbox", "--yes"])
        .await
        .success();
    for _ in 0..2 {
        assert_eq!(
            attempt(&scenario.admin, &format!("{0}; {0}", insert(1))).await,
            Ok(0)
        );
        scenario.skip_days(1);
        command(&["run"]).await.success();
    }
    assert_eq!(
        scenario
            .admin
            .value::<i64>("select count(*) from inbox_adopted")
            .await,
        1
    );
    command(&["adopt", "--inbox=inbox", "--undo"])
        .await
        .fails(1, "(message_id) must be unique");
    scenario.admin.execute("delete from inbox_adopted").await;
    command(&["adopt", "--inbox=inbox", "--undo"])
        .await
        .success();
    assert_eq!(attempt(&scenario.admin, &insert(1)).await, Ok(0));
}
