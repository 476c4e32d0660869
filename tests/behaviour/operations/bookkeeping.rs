//! What inboxd stores, and the locks that it holds, never stand in the way.

use chrono::TimeDelta;

use crate::support::scenario::{FIRST_PARTITION, Scenario, commit};

const POLICY: &str = "select col_description('inbox'::regclass, 4)";

#[tokio::test]
async fn runs_and_commands_need_no_sequence_of_the_control_schema() {
    let scenario = Scenario::inbox().await;
    let copied = "insert into inboxd.runs (id) select generate_series(2, 50);
        insert into inboxd.events (id, actor, description) select generate_series(9, 50), '', ''";
    scenario.admin.execute(copied).await;
    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.ok(&["resume"]).await;
    assert_eq!(scenario.run().await.json()["run"]["id"], 51);
}

#[tokio::test]
#[ignore = "slow"]
async fn each_dropped_function_or_table_of_the_control_schema_is_reported_and_restored() {
    let scenario = Scenario::inbox().await;
    let complete = scenario.admin.schema(&["--schema=inboxd"]).await;
    let objects = "select array(select pg_describe_object(classid, objid, 0) from pg_depend
        where refobjid = 'inboxd'::regnamespace order by 1)";
    let objects: Vec<String> = scenario.app.value(objects).await;
    assert!(objects.concat().contains("register_consumer"));

    for (object, command) in objects.iter().zip(["run", "init"].into_iter().cycle()) {
        let statement = format!("drop {object} cascade");
        scenario.app.execute(&statement).await;
        let status = scenario.inboxd(&["status"]).run().await;
        assert!(status.stdout.contains("incomplete"), "{object}: {status:?}");

        scenario.ok(&[command]).await;
        let restored = scenario.admin.schema(&["--schema=inboxd"]).await;
        assert_eq!(restored, complete, "{object}");
    }
}

#[tokio::test]
async fn init_issues_no_ddl_if_nothing_is_missing_or_maintenance_is_paused() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("create role workers").await;
    let init = [
        "init",
        "--consumer-roles=workers",
        "--retention=9d",
        "--keep-while=topic = ''",
    ];
    scenario.ok(&init).await;
    let refuse = "create function refuse() returns event_trigger language plpgsql
            as $$ begin raise 'DDL: %', tg_tag; end $$;
        create event trigger refuse on ddl_command_start execute function refuse()";
    scenario.admin.execute(refuse).await;
    scenario.ok(&init).await;
    scenario.ok(&["pause", "--for=3d"]).await;
    scenario
        .admin
        .execute("create role worker login in role workers")
        .await;
    scenario.skip_days(2);
    scenario.ok(&init).await;
    assert!(
        !scenario.server.log().contains("DDL"),
        "{}",
        scenario.server.log()
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_policy_that_cannot_be_read_is_left_alone_and_removes_nothing() {
    for (from, to) in [
        (r#""version":3"#, r#""version":4"#),
        (r#""on_expiry":"drop""#, r#""on_expiry":"archive""#),
        (r#""ahead":7"#, r#""ahead":7,"keep_unless":"done""#),
        (r#""ahead":7"#, r#""ahead":0"#),
        ("}", ""),
    ] {
        let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
        let readable: String = scenario.app.value(POLICY).await;
        let store = |text: &str| format!("comment on column inbox.inbox_day is $${text}$$");
        let changed = readable.replace(from, to);
        scenario.app.execute(&store(&changed)).await;
        scenario.live_days(3).await;
        scenario.ok(&["init", "--retention=2d"]).await;
        assert_eq!(scenario.app.value::<String>(POLICY).await, changed);
        assert_eq!(
            scenario.problems().await,
            ["inbox: the stored policy cannot be read"]
        );
        assert!(scenario.exists("inbox_2027_03_11").await);
        assert_eq!(scenario.deliver(2).await, Ok(1));

        scenario.app.execute(&store("")).await;
        assert_eq!(
            scenario.run().await.done("drop")[0],
            FIRST_PARTITION,
            "{to}"
        );
    }
}

#[tokio::test]
async fn the_guard_of_a_newer_version_is_left_alone() {
    let scenario = Scenario::inbox().await;
    let newer = r#"comment on function inbox_guard is 'Managed by inboxd: {"version": 4}'"#;
    scenario.app.execute(newer).await;
    let before = scenario.admin.schema(&[]).await;
    for command in ["run", "init", "repair"] {
        assert_eq!(
            scenario.inboxd(&[command]).run().await.code,
            Some(1),
            "{command}"
        );
    }
    assert_eq!(scenario.admin.schema(&[]).await, before);
    assert_eq!(
        scenario.problems().await,
        ["inbox: the inbox's functions were installed by a newer version of inboxd"]
    );
}

#[tokio::test]
async fn a_control_schema_of_another_version_is_refused_with_the_way_on() {
    let scenario = Scenario::inbox().await;
    for (state, remedy) in [
        (r#"{"version":1000}"#, "Use the newest version"),
        (
            "another format",
            "`drop schema inboxd cascade` and `inboxd repair`",
        ),
    ] {
        let comment = format!("comment on schema inboxd is 'Managed by inboxd: {state}'");
        scenario.app.execute(&comment).await;
        let before = scenario.admin.schema(&[]).await;
        for command in ["init", "run", "history"] {
            let output = scenario.inboxd(&[command]).run().await;
            assert_eq!(output.code, Some(1), "{output:?}");
            assert!(output.stderr.contains(remedy), "{output:?}");
        }
        assert_eq!(scenario.admin.schema(&[]).await, before);
    }

    scenario.app.execute("drop schema inboxd cascade").await;
    assert_eq!(
        scenario.ok(&["repair", "--json"]).await.done("filter"),
        ["inbox"]
    );
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_filter_that_cannot_be_built_is_tried_again_after_growing_pauses() {
    let scenario = Scenario::inbox().await;
    let full_disk = "create sequence public.attempts; grant all on public.attempts to app;
        create function fail() returns event_trigger language plpgsql as $$ begin
            if current_query() ~ 'fingerprints bytea' then
                raise disk_full using detail = nextval('public.attempts');
            end if;
        end $$;
        create event trigger fail on ddl_command_start execute function fail()";
    scenario.admin.execute(full_disk).await;
    scenario.skip_days(1);
    let clock = &scenario.server.clock;
    let mut attempts = Vec::new();
    // Each start of the service is a run.
    for minutes in [0, 1, 2, 3, 2, 7, 2] {
        clock.step(TimeDelta::minutes(minutes));
        let service = scenario.serve().await;
        service.wait_for_status("warning").await;
        attempts.push(
            scenario
                .admin
                .value::<i64>("select last_value from attempts")
                .await,
        );
    }
    assert_eq!(attempts, [1, 1, 2, 2, 3, 3, 4]);

    scenario.admin.execute("drop event trigger fail").await;
    let service = scenario.serve().await;
    service.wait_for_status("warning").await;
    service.send("POST", "/v1/runs").await;
    service.wait_for_status("healthy").await;
}

#[tokio::test]
async fn other_inboxes_get_their_partitions_during_a_long_adoption() {
    let scenario = Scenario::inbox().await;
    scenario
        .app
        .execute("create table events (id int primary key)")
        .await;
    let vacuum = scenario
        .open_transaction("lock events in share update exclusive mode")
        .await;
    let adoption = tokio::spawn(scenario.inboxd(&["adopt", "--inbox=events", "--yes"]).run());
    scenario
        .wait_for("select from pg_locks where not granted")
        .await;
    scenario.ok(&["policy", "--ahead=8"]).await;
    assert_eq!(scenario.run().await.done("create").len(), 1);
    commit(vacuum).await;
    adoption.await.unwrap().success();
}
