//! No partition is removed under a policy that the operator no longer has in mind.

use chrono::TimeDelta;
use serde_json::{Value, json};

use crate::support::{
    Service, eventually,
    scenario::{FIRST_PARTITION, Scenario},
};

const MISMATCH: &str = "inbox: the stored policy keeps less data than the configuration";

/// Starts a service with this retention in its file, and waits until it has stored that.
async fn serve_with_retention(scenario: &Scenario, days: u32) -> Service {
    let config = format!("schedule.cron = '0 3 1 1 *'\n[[inbox]]\nretention = '{days}d'");
    let service = scenario.inboxd(&["serve"]).config(&config).start();
    let policy = "col_description('inbox'::regclass, 4)";
    let is_stored = format!(r#"select where {policy} ~ '"retention":"{days}days"'"#);
    scenario.wait_for(&is_stored).await;
    service
}

/// Lets the service make a maintenance run that begins after this call, and returns its status.
async fn maintain(scenario: &Scenario, service: &Service) -> Value {
    let now = scenario.server.clock.now();
    // The request joins a run that is in progress, so it may have to be repeated.
    eventually("an operator's run", async || {
        let run = service.request("POST", "/v1/runs").send().await.ok()?;
        let location = run.headers().get("location")?.to_str().unwrap();
        let id = location.rsplit('/').next().unwrap();
        let ended = format!("select from inboxd.runs where id = {id} and finished_at is not null");
        scenario.wait_for(&ended).await;
        let is_new = format!("select started_at > '{now}' from inboxd.runs where id = {id}");
        scenario.admin.value::<bool>(&is_new).await.then_some(())
    })
    .await;
    let now = scenario.server.clock.now();
    service.status_after("/observed_at", now).await
}

async fn only_problem(scenario: &Scenario) -> Value {
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    assert_eq!(status["problems"].as_array().unwrap().len(), 1, "{status}");
    status["problems"][0].clone()
}

#[track_caller]
fn assert_mentions(text: &Value, part: &str) {
    assert!(text.as_str().unwrap().contains(part), "{part:?} in {text}");
}

#[tokio::test]
#[ignore = "slow"]
async fn after_a_restore_a_running_service_removes_only_what_its_file_allows() {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    let copy = async |script| {
        scenario.server.stop();
        assert!(scenario.shell(script, &[]).await.status.success());
        scenario.server.resume();
    };
    copy("cp -a data backup").await;
    let service = serve_with_retention(&scenario, 3).await;
    copy("rm -r data; mv backup data").await;

    for _ in 0..3 {
        scenario.skip_days(1);
        let status = maintain(&scenario, &service).await;
        assert!(scenario.is_attached(FIRST_PARTITION).await);
        let problem = &status["problems"][0];
        assert_eq!(problem["title"], MISMATCH, "{status}");
        let values = "retention is 1d in the database, and 3d in the configuration";
        assert_mentions(&problem["detail"], values);
        let store = "`inboxd policy --inbox public.inbox --retention 3d`";
        assert_mentions(&problem["remedy"], store);
    }

    // The disk does not fill up while the warning is ignored.
    scenario.skip_days(2);
    maintain(&scenario, &service).await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
    scenario.ok(&["policy", "--retention=3d"]).await;
    service.wait_for_status("healthy").await;
}

#[tokio::test]
async fn a_patch_that_a_restart_would_revert_is_a_warning_in_the_response_and_the_web_ui() {
    let scenario = Scenario::inbox().await;
    let service = serve_with_retention(&scenario, 8).await;
    let patch = async |retention: &str| -> Value {
        let request = service.request("PATCH", "/v1/inboxes/inbox/policy");
        let response = request.json(&json!({ "retention": retention })).send();
        response.await.unwrap().json().await.unwrap()
    };
    let page = async || {
        let response = service.send("GET", "/inbox?name=inbox").await;
        response.error_for_status().unwrap().text().await.unwrap()
    };

    let warning = "will override this policy: retention changes from 90 days to 8 days";
    assert_mentions(&patch("90d").await["warnings"][0], warning);
    assert!(page().await.contains(warning));

    let reverted = patch("8d").await;
    assert_eq!(reverted["retention"], "8days");
    assert_eq!(reverted["pending_change"], Value::Null);
    assert!(!page().await.contains("will override"));
}

#[tokio::test]
async fn the_plan_of_a_service_has_only_the_removals_that_its_runs_would_make() {
    let scenario = Scenario::inbox().await;
    let config = "[[inbox]]\nretention = '2d'\nkeep_while = 'topic is null'";
    let service = scenario.inboxd(&["serve"]).config(config).start();
    let is_stored = "select where col_description('inbox'::regclass, 4) ~ 'topic is null'";
    scenario.wait_for(is_stored).await;
    let plans_drop = async || {
        let plan = service.send("GET", "/v1/plan?days=6").await;
        plan.text().await.unwrap().contains(r#""action":"drop""#)
    };

    for (flags, expected) in [
        (["--retention=1d", "--keep-while=topic is null"], true),
        (["--retention=90d", "--keep-while=topic is null"], false),
        (["--retention=2d", "--keep-while="], false),
    ] {
        scenario.ok(&[&["policy"], &flags[..]].concat()).await;
        assert_eq!(plans_drop().await, expected, "{flags:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_run_obeys_each_setting_that_keeps_more_even_if_it_cannot_store_it() {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    scenario.live_days(1).await;
    scenario.skip_days(2);
    let run_with = async |setting: &str| {
        let file = format!("[[inbox]]\nconsumer_roles = ['missing']\n{setting}");
        let run = scenario.inboxd(&["run", "--json"]).config(&file);
        let run = run.run().await;
        assert!(run.stdout.contains(MISMATCH), "{run:?}");
    };

    for setting in [
        "retention = '3d'",
        "removal_delay = '2d'",
        "keep_while = 'topic is null'",
    ] {
        run_with(setting).await;
        assert!(scenario.is_attached(FIRST_PARTITION).await, "{setting}");
    }
    run_with("on_expiry = 'keep'").await;
    assert!(!scenario.is_attached(FIRST_PARTITION).await);
    assert!(scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rolling_update_shortens_the_retention_once_the_old_replica_is_gone() {
    let scenario = Scenario::second_day().await;
    scenario.skip_days(3);
    let old = serve_with_retention(&scenario, 30).await;
    let new = serve_with_retention(&scenario, 2).await;
    for _ in 0..3 {
        maintain(&scenario, &new).await;
        let status = maintain(&scenario, &old).await;
        assert_eq!(status["problems"][0]["title"], MISMATCH, "{status}");
        scenario.server.clock.step(TimeDelta::hours(13));
    }

    drop(old);
    for _ in 0..3 {
        assert!(scenario.is_attached(FIRST_PARTITION).await);
        maintain(&scenario, &new).await;
        scenario.server.clock.step(TimeDelta::hours(13));
    }
    assert!(!scenario.exists(FIRST_PARTITION).await);
    assert_eq!(maintain(&scenario, &new).await["status"], "healthy");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_narrower_keep_while_is_a_warning_and_gets_the_whole_removal_delay() {
    let wide = "--keep-while=topic in ('test', 'failed')";
    let scenario = Scenario::inbox_with(&["--retention=1d", wide]).await;
    scenario.live_days(5).await;
    let run_with_narrow_condition = async || {
        let file = "[[inbox]]\nkeep_while = \"topic = 'failed'\"";
        scenario.inboxd(&["run"]).config(file).run().await.success();
    };

    for _ in 0..2 {
        run_with_narrow_condition().await;
        assert!(scenario.is_attached(FIRST_PARTITION).await);
        let problem = only_problem(&scenario).await;
        assert_eq!(problem["title"], "inbox: keep_while was changed");
        assert_mentions(&problem["detail"], "topic in ('test', 'failed')");
        assert_mentions(&problem["detail"], "at Sun 7 Mar 12:0");
        scenario.server.clock.step(TimeDelta::minutes(12 * 60 + 1));
    }
    run_with_narrow_condition().await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_warning_can_be_taken_back_or_acknowledged_and_the_delay_remains() {
    let flags = ["--retention=1d", "--on-expiry=keep", "--keep-while=true"];
    let scenario = Scenario::inbox_with(&flags).await;
    scenario.live_days(4).await;
    let loosen = ["policy", "--on-expiry=drop", "--keep-while="];
    scenario.ok(&loosen).await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: keep_while was removed, and on_expiry was changed from keep to drop"]
    );
    scenario.follow_remedy().await;
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario.ok(&loosen).await;
    scenario.ok(&["acknowledge", "--policy"]).await;
    assert_eq!(scenario.run().await.steps(), [""; 0]);
    assert_eq!(scenario.problems().await, [""; 0]);
    let again = scenario.inboxd(&["acknowledge", "--policy"]).run().await;
    again.fails(1, "has no warning about a policy change");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_variable_that_overrides_the_retention_of_an_adoption_is_a_warning_until_the_removal() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key);
                 insert into inbox values (gen_random_uuid())";
    scenario.app.execute(table).await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=90d"])
        .await;
    let run = scenario.inboxd(&["run"]).env("INBOXD_RETENTION", "2d");
    run.run().await.success();

    let has_rows = "select count(*) = 1 from inbox";
    let mut days = 0;
    while scenario.admin.value::<bool>(has_rows).await {
        let problem = only_problem(&scenario).await;
        assert_mentions(&problem["detail"], "88 days earlier");
        assert_mentions(&problem["detail"], "all rows of the adopted table");
        scenario.live_days(1).await;
        days += 1;
        assert!(days < 10);
    }
    assert!(days > 2);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_check_of_keep_while_has_a_time_limit_for_scans_and_cancels_itself_for_a_migration() {
    let scenario = Scenario::empty().await;
    // The condition sleeps only if its time limit is that of a scan, which is over 15 minutes.
    let slow = "create function slow() returns boolean language sql
        return current_setting('statement_timeout')::interval >= '15min' and pg_sleep(50) is null";
    scenario.app.execute(slow).await;
    let flags = ["--retention=1d", "--removal-delay=0s"];
    let condition = "--keep-while=public.slow()";
    scenario
        .ok(&[&["init", condition], &flags[..]].concat())
        .await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.live_days(1).await;
    scenario.skip_days(2);

    let migration = async {
        // The server shows only the first kilobyte of the checks before a detach.
        let check = "select from pg_stat_activity
            where wait_event = 'PgSleep' and query ~ 'yield_to_dump'";
        scenario.wait_for(check).await;
        let alter = "alter table inbox add note text";
        scenario.app.execute(alter).await;
    };
    let (run, ()) = tokio::join!(scenario.run(), migration);
    assert!(run.failures()[0].contains("57014"), "{run:?}");
    assert!(scenario.is_attached(FIRST_PARTITION).await);
}
