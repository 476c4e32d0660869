//! An inbox of an earlier version is taken over quietly. One that is newer or too old is refused.

mod formats;

use serde_json::{Value, json};

use crate::support::{
    filter::STATE,
    scenario::{Scenario, attempt, insert},
};

/// The names of the outdated functions that no transaction has replaced yet.
const OLD_FUNCTIONS: &str = "
    select array(select proname::text from pg_proc join outdated using (oid)
                 where pg_proc.xmin = outdated.version order by 1)";

/// An inbox whose functions are due for an upgrade, except for the two of the guard.
async fn outdated_inbox() -> Scenario {
    let scenario = Scenario::inbox_with(&["--keep-while=topic = 'open'"]).await;
    for function in ["inbox_keep_key", "inbox_note_change", "inbox_check_ctid"] {
        outdate(&scenario, function).await;
    }
    let note_functions = "create table outdated as select oid, xmin as version from pg_proc
        where pronamespace = 'inboxd_partitions'::regnamespace
          and proname not in ('inbox_guard', 'inbox_day')";
    scenario.app.execute(note_functions).await;
    scenario
}

async fn outdate(scenario: &Scenario, function: &str) {
    let revision = format!(r#""revision":{}"#, guard_state(scenario).await["revision"]);
    edit_comment(scenario, function, &revision, r#""revision":0"#).await;
}

async fn old_functions(scenario: &Scenario) -> Vec<String> {
    scenario.app.value(OLD_FUNCTIONS).await
}

async fn guard_state(scenario: &Scenario) -> Value {
    let query = format!("select state::text from ({STATE}) as guard");
    serde_json::from_str(&scenario.admin.value::<String>(&query).await).unwrap()
}

/// Replaces a text in the comment on a function.
async fn edit_comment(scenario: &Scenario, function: &str, from: &str, to: &str) {
    let function = format!("inboxd_partitions.{function}");
    let query = format!("select obj_description('{function}'::regproc, 'pg_proc')");
    let comment: String = scenario.app.value(&query).await;
    assert!(comment.contains(from), "{comment}");
    let edited = comment.replace(from, to);
    let statement = format!("comment on function {function} is $${edited}$$");
    scenario.app.execute(&statement).await;
}

async fn assert_history_has_no_warning(scenario: &Scenario) {
    let query = "select array(select description from inboxd.events where level <> 'info')";
    assert_eq!(scenario.app.value::<Vec<String>>(query).await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_that_is_too_old_is_left_alone_until_the_remedy_is_followed() {
    for kind in ["--partition-by=inbox_day", "--partition-by=message_id"] {
        let scenario = Scenario::inbox_with(&[kind, "--retention=1d", "--removal-delay=0s"]).await;
        scenario.live_days(1).await;
        let downgrade = r#"update pg_description
            set description = replace(description, '"version":3', '"version":2')
            where description like 'Managed by inboxd%' and classoid <> 'pg_namespace'::regclass"#;
        scenario.admin.execute(downgrade).await;
        scenario.skip_days(3);

        let before = scenario.admin.schema(&[]).await;
        for command in [
            "run",
            "init --inbox=inbox",
            "repair",
            "adopt --inbox=inbox --yes",
        ] {
            let arguments = Vec::from_iter(command.split(' '));
            let output = scenario.inboxd(&arguments).run().await;
            assert_eq!(output.code, Some(1), "{output:?}");
            assert!(format!("{output:?}").contains("too old"), "{output:?}");
        }
        assert_eq!(scenario.admin.schema(&[]).await, before);

        assert_eq!(scenario.inboxd(&["status"]).run().await.code, Some(2));
        scenario.follow_remedy().await;
        assert_eq!(scenario.deliver(1).await, Ok(0));
        let status = scenario.run().await.json()["status"].take();
        assert_eq!(status["problems"], json!([]));
        assert_eq!(status["inboxes"][0]["retention_days"], 1);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_upgrade_waits_for_the_end_of_a_pause() {
    let scenario = outdated_inbox().await;
    scenario.ok(&["pause", "--for=1h"]).await;
    let before = scenario.admin.schema(&[]).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.admin.schema(&[]).await, before);

    scenario.ok(&["resume"]).await;
    scenario.run().await;
    assert_eq!(old_functions(&scenario).await, [""; 0]);
    assert_history_has_no_warning(&scenario).await;
}

#[tokio::test]
async fn an_upgrade_that_fails_is_a_warning_and_leaves_the_old_functions_in_use() {
    let scenario = outdated_inbox().await;
    let refuse = "create function refuse() returns event_trigger language plpgsql
            as $$ begin raise 'no new functions'; end $$;
        create event trigger refuse on ddl_command_start when tag in ('create function')
            execute function refuse()";
    scenario.admin.execute(refuse).await;
    let run = scenario.inboxd(&["run", "--json"]).run().await.json();
    let problem = &run["status"]["problems"][0];
    assert_eq!(run["status"]["status"], "warning");
    assert!(problem["title"].to_string().contains("cannot be upgraded"));
    assert!(problem["detail"].to_string().contains("no new functions"));
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn an_upgrade_neither_hides_a_changed_function_nor_compiles_an_edited_condition() {
    let scenario = outdated_inbox().await;
    let damage = "alter function inboxd_partitions.inbox_keep_key security definer;
        do $$ begin
            execute format('comment on column inbox.inbox_day is %L',
                replace(col_description('inbox'::regclass, 4), quote_literal('open'), ''));
        end $$";
    scenario.app.execute(damage).await;
    scenario.run().await;

    assert_eq!(scenario.events("repair").await.len(), 1);
    let old = old_functions(&scenario).await;
    assert!(
        old.len() == 1 && old[0].starts_with("keep_while"),
        "{old:?}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unfinished_undo_stays_pinned_through_the_upgrade_and_can_be_completed() {
    let scenario = Scenario::second_day().await;
    // The undo stops after it has pinned the inbox, because it cannot drop a partition.
    let refuse = "create function refuse() returns event_trigger language plpgsql
            as $$ begin raise 'no drop'; end $$;
        create event trigger refuse on ddl_command_start when tag in ('drop table')
            execute function refuse()";
    scenario.admin.execute(refuse).await;
    let undo = ["adopt", "--inbox=inbox", "--undo", "--yes"];
    scenario.inboxd(&undo).run().await.fails(1, "no drop");
    scenario.admin.execute("drop event trigger refuse").await;

    outdate(&scenario, "inbox_keep_key").await;
    assert_eq!(scenario.run().await.done("upgrade"), ["inbox"]);
    assert_eq!(guard_state(&scenario).await["is_pinned"], true);
    scenario.ok(&undo).await;
    assert!(scenario.app.is_inbox_ordinary().await);
    assert_eq!(attempt(&scenario.app, &insert(1)).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_uuid_inbox_of_a_newer_revision_is_refused_whatever_else_that_version_has_stored() {
    let scenario = Scenario::inbox_with(&["--partition-by=message_id"]).await;
    edit_comment(&scenario, "inbox_check_ctid", r#"sion":"#, r#"sion":100"#).await;
    let unknown = r#"update inboxd.runs set steps = '[{"action": "new"}]';
        update inboxd.inboxes set policy = policy || '{"new": true}'"#;
    scenario.app.execute(unknown).await;
    scenario.skip_days(1);

    let before = scenario.admin.schema(&[]).await;
    let run = scenario.inboxd(&["run"]).run().await;
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(
        run.stdout.contains("installed by a newer version"),
        "{run:?}"
    );
    assert_eq!(scenario.admin.schema(&[]).await, before);
}
