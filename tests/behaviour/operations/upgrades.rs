//! The functions of an earlier version are replaced quietly, and those of a later one are refused.

use chrono::TimeDelta;
use serde_json::{Value, json};

use crate::support::{
    filter::{STATE, check_filter},
    scenario::{Scenario, attempt, insert},
    traffic::{CREATE_WORK, Traffic, usual_claim},
};

/// A restore gives each partition a new oid and new transaction ids. inboxd would notice that and
/// rebuild the filter, which an upgrade in place gives it no reason to do. So this replaces the
/// recorded values with those that version 0.6 would have recorded here, and changes nothing else.
const UNDO_EFFECTS_OF_RESTORE: &str = "
    update inboxd.partitions set table_oid = name::regclass::oid;
    do $$ begin
        execute format('comment on function inboxd_partitions.inbox_guard() is %L', regexp_replace(
            obj_description('inboxd_partitions.inbox_guard'::regproc, 'pg_proc'),
            '\"attachments\":[^]]*.',
            '\"attachments\":' || (
                select json_agg(format('%s:%s/%s', inhrelid, pg_inherits.xmin, pg_trigger.xmin))
                from pg_inherits join pg_trigger on tgrelid = inhrelid and tgname = 'inboxd_guard'
                where inhparent = 'inbox'::regclass
            )));
    end $$";

/// The names of the inboxes' functions that no transaction has replaced since the restore.
const OLD_FUNCTIONS: &str = "
    select array(select proname::text from pg_proc join restored using (oid)
                 where pg_proc.xmin = restored.version order by 1)";

/// The guarded inbox `inbox` and the UUIDv7 inbox `events`, as version 0.6 has left them. Each has
/// the messages 1 to 30, and no maintenance is due.
async fn inboxes_of_version_0_6() -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.server.clock.step(TimeDelta::hours(49));
    let dump = include_str!("../fixtures/version_0_6.sql");
    scenario.app.psql(dump).await.unwrap();
    scenario.app.execute(UNDO_EFFECTS_OF_RESTORE).await;

    let note_functions = "create table restored as select oid, xmin as version from pg_proc
        where pronamespace = 'inboxd_partitions'::regnamespace";
    scenario.app.execute(note_functions).await;
    scenario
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
async fn the_inboxes_of_version_0_6_are_taken_over_under_traffic_with_their_filter() {
    let scenario = inboxes_of_version_0_6().await;
    let filter = guard_state(&scenario).await["filter"].take();
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario.app.execute(CREATE_WORK).await;
    let traffic = Traffic::start(&scenario.app, usual_claim, 100).await;
    let init = scenario.ok(&["init", "--json"]).await;
    traffic.assert_exact(&scenario.app).await;

    let mut steps = init.steps();
    steps.sort();
    let expected = [
        "record_attachments inbox",
        "store_policy events",
        "store_policy inbox",
        "upgrade events",
        "upgrade inbox",
    ];
    assert_eq!(steps, expected);
    assert_eq!(init.json()["status"]["problems"], json!([]));
    assert_eq!(old_functions(&scenario).await, [""; 0]);
    assert_eq!(guard_state(&scenario).await["filter"], filter);
    check_filter(&scenario.admin).await.unwrap();
    for number in [1, 11, 21] {
        assert_eq!(scenario.deliver(number).await, Ok(0));
    }

    // Version 0.6 finds that the policies and the guard are newer.
    let newer = r#"select count(*) from pg_description where description ~ '"version":3'"#;
    assert_eq!(scenario.app.value::<i64>(newer).await, 3);

    assert_eq!(scenario.run().await.steps(), [""; 0]);
    assert_history_has_no_warning(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_upgrade_waits_for_the_end_of_a_pause() {
    let scenario = inboxes_of_version_0_6().await;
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
    let scenario = inboxes_of_version_0_6().await;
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
    let scenario = inboxes_of_version_0_6().await;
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
    let scenario = Scenario::inbox().await;
    scenario.live_days(1).await;
    // The undo stops after it has pinned the inbox, because it cannot drop a partition.
    let refuse = "create function refuse() returns event_trigger language plpgsql
            as $$ begin raise 'no drop'; end $$;
        create event trigger refuse on ddl_command_start when tag in ('drop table')
            execute function refuse()";
    scenario.admin.execute(refuse).await;
    let undo = ["adopt", "--undo", "--yes"];
    scenario.inboxd(&undo).run().await.fails(1, "no drop");
    scenario.admin.execute("drop event trigger refuse").await;

    let state = guard_state(&scenario).await;
    let revision = format!(r#""revision":{}"#, state["revision"]);
    edit_comment(&scenario, "inbox_keep_key", &revision, r#""revision":0"#).await;
    // Revision 0 has recorded only the checksum of the body.
    edit_comment(&scenario, "inbox_guard", &revision, r#""revision":0"#).await;
    edit_comment(&scenario, "inbox_guard", " volatile definer", "").await;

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
