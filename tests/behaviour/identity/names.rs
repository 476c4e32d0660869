//! Two inboxes never get the same functions, and an adoption finds its table in any schema.

use super::*;
use crate::{
    adopt::{TABLE, begin_adoption},
    support::{
        gate::{Gate, start_command},
        scenario::{commit, insert},
    },
};

async fn assert_both_work(scenario: &Scenario, inboxes: [&str; 2]) {
    scenario.live_days(2).await;
    for inbox in inboxes {
        assert_takes_message(scenario, inbox, 2).await;
    }
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn an_adoption_that_waits_for_its_lock_does_not_take_the_functions_of_a_new_inbox() {
    for mode in MODES {
        let scenario = Scenario::empty().await;
        scenario.ok(&["init", "--inbox=first", "--ahead=1"]).await;
        scenario
            .app
            .execute(&format!("create schema b; {TABLE}"))
            .await;
        let vacuum = "lock inbox in share update exclusive mode";
        let vacuum = scenario.open_transaction(vacuum).await;
        let adopt = ["adopt", "--inbox=inbox", "--yes", "--ahead=1", mode];
        let adoption = start_command(&scenario, scenario.inboxd(&adopt)).await;
        scenario
            .ok(&["init", "--inbox=b.inbox", "--ahead=1", mode])
            .await;
        commit(vacuum).await;

        if adoption.await.unwrap().code != Some(0) {
            assert!(scenario.app.is_inbox_ordinary().await);
            scenario.ok(&adopt).await;
        }
        assert_both_work(&scenario, ["inbox", "b.inbox"]).await;
    }
}

#[tokio::test]
async fn a_new_inbox_does_not_take_the_functions_of_a_table_that_was_adopted_in_place() {
    let scenario = Scenario::empty().await;
    // All of March, so that inboxd creates no partition whose name would show the conflict.
    let from = "01a3fe63080000000000000000000000";
    let to = "01a49e082c0000000000000000000000";
    let create = format!(
        "create schema a; create schema b;
         create table a.inbox (message_id uuid primary key, topic text)
             partition by range (message_id);
         create table a.march partition of a.inbox for values from ('{from}') to ('{to}')"
    );
    scenario.app.execute(&create).await;
    scenario
        .ok(&["adopt", "--inbox=a.inbox", "--yes", "--ahead=1"])
        .await;
    scenario
        .ok(&["init", "--inbox=b.inbox", "--ahead=1", UUIDV7])
        .await;

    assert_both_work(&scenario, ["a.inbox", "b.inbox"]).await;
    let functions = "select distinct tgfoid from pg_trigger where tgname = 'inboxd_update'";
    assert_eq!(attempt(&scenario.app, functions).await, Ok(2));
}

#[tokio::test]
async fn a_dry_run_that_overlaps_a_run_finds_that_the_table_is_an_inbox_already() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.skip_days(1);
    let gate = Gate::before_ddl(&scenario, "tg_tag = 'CREATE TABLE'").await;
    let run = gate.stop(scenario.inboxd(&["run"])).await;
    // The dry run reads the table, and then waits here to read the records.
    let mut lock = scenario.open_transaction("lock inboxd.inboxes").await;
    let dry_run = scenario.inboxd(&["adopt", "--inbox=inbox", "--dry-run"]);
    let dry_run = start_command(&scenario, dry_run).await;
    gate.open().await;
    scenario.app.wait_for_table("inbox_2027_03_03").await;
    sqlx::raw_sql("commit").execute(&mut lock).await.unwrap();

    let text = dry_run.await.unwrap().success().stdout;
    assert!(text.contains("already an inbox"), "{text}");
    run.await.unwrap().success();
}

#[tokio::test]
async fn an_interrupted_adoption_has_a_remedy_after_its_table_is_copied_or_gets_another_owner() {
    for change in [
        "create table copy (like inbox including all); alter table copy owner to app",
        "create role other; grant create on database postgres to other; \
         grant create on schema public to other; alter table inbox owner to other",
    ] {
        let scenario = Scenario::empty().await;
        scenario
            .app
            .execute(&format!("{TABLE}; {}", insert(1)))
            .await;
        begin_adoption(&scenario).await;
        scenario.admin.execute(change).await;

        let as_admin = async |flag| {
            let adopt = scenario.inboxd_as("postgres", &["adopt", "--inbox=inbox", flag]);
            adopt.run().await
        };
        as_admin("--yes")
            .await
            .fails(1, "inboxd adopt --undo --inbox public.inbox");
        as_admin("--undo").await.success();
        as_admin("--yes").await.success();
        assert_eq!(attempt(&scenario.admin, &insert(1)).await, Ok(0));
    }
}

#[tokio::test]
async fn a_login_that_does_not_inherit_the_owners_access_to_the_schema_can_adopt_and_undo() {
    let scenario = Scenario::empty().await;
    scenario
        .admin
        .execute("create role operator login noinherit in role app")
        .await;
    let create = format!(
        "create schema shop; set search_path = shop; {TABLE}; {}",
        insert(1)
    );
    scenario.app.psql(&create).await.unwrap();

    let duplicate = insert(1).replace("inbox", "shop.inbox");
    for flag in ["--yes", "--undo"] {
        let adopt = scenario.inboxd_as("operator", &["adopt", "--inbox=shop.inbox", flag]);
        adopt.run().await.success();
        assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
    }
}
