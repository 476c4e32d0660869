//! Databases with another encoding than UTF-8, and with event triggers that change privileges.

use crate::support::{
    filter::check_filter,
    scenario::{Scenario, attempt, insert},
};

#[tokio::test]
async fn the_filter_is_built_although_an_event_trigger_revokes_execute_on_new_functions() {
    let new_function = "'function ' || (pg_event_trigger_ddl_commands()).object_identity";
    for (functions, commands) in [
        (new_function, "'create function'"),
        (
            "'all functions in schema inboxd_partitions'",
            "'create function', 'drop table'",
        ),
    ] {
        let scenario = Scenario::empty().await;
        let harden = format!(
            "create function harden() returns event_trigger language plpgsql as $$ begin
                 execute 'revoke execute on ' || {functions} || ' from public';
             end $$;
             create event trigger harden on ddl_command_end when tag in ({commands})
                 execute function harden();
             create role worker login;
             create schema inboxd_partitions authorization app"
        );
        scenario.admin.execute(&harden).await;
        let init = ["init", "--consumer-roles=worker", "--ahead=1"];
        scenario.ok(&init).await;
        let worker = scenario.admin.as_role("worker");
        assert_eq!(attempt(&worker, &insert(1)).await, Ok(1));

        scenario.skip_days(1);
        assert!(scenario.run().await.done("repair_guard").is_empty());
        let coverage = check_filter(&scenario.admin).await.expect("a filter");
        assert_eq!(coverage.until.to_string(), "2027-03-02");
        assert_eq!(attempt(&worker, &insert(1)).await, Ok(0));
    }
}

#[tokio::test]
async fn a_table_in_a_latin1_database_is_adopted_repaired_and_converted_back() {
    let scenario = Scenario::empty().await;
    let scenario = scenario.in_new_database("encoding 'LATIN1'").await;
    let table = "create table inbox (message_id uuid primary key, topic text default 'café')";
    scenario.app.execute(table).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));

    let adopt = ["adopt", "--inbox=inbox", "--ahead=1"];
    for flag in ["--dry-run", "--yes"] {
        scenario.ok(&[&adopt[..], &[flag]].concat()).await;
    }
    let disable = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(disable).await;
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_eq!(scenario.events("exposure").await.len(), 1);

    scenario.ok(&["adopt", "--inbox=inbox", "--undo"]).await;
    assert!(scenario.app.is_inbox_ordinary().await);
}
