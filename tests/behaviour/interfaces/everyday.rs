//! The command line, the API and the web UI give the same answers to everyday questions, and accept
//! each other's values.

use chrono::TimeDelta;
use inboxd::consumer::{Inbox, Message, MessageId};
use serde_json::{Value, json};

use crate::support::{
    Service, eventually,
    gate::Gate,
    scenario::{FIRST_DAY, FIRST_PARTITION, Scenario, UUIDV7, commit, insert, message_id},
    succeeded,
};

async fn text(service: &Service, path: &str) -> String {
    service.send("GET", path).await.text().await.unwrap()
}

async fn get(service: &Service, path: &str) -> Value {
    serde_json::from_str(&text(service, path).await).unwrap()
}

async fn fresh_status(scenario: &Scenario, service: &Service) -> Value {
    service
        .status_after("/observed_at", scenario.server.clock.now())
        .await
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} in {text}");
}

#[tokio::test]
async fn all_interfaces_list_the_same_partitions() {
    let scenario = Scenario::second_day().await;
    scenario.ok(&["hold", "2027-03-02", "--reason=audit"]).await;
    let service = scenario.serve().await;

    // The removal dates depend on the schedule, so the command needs that of the service.
    let list = scenario.inboxd(&["partitions", "--json"]);
    let list = list.env("INBOXD_SCHEDULE__CRON", "0 3 * * *");
    let listed = list.run().await.success().json();
    let served = get(&service, "/v1/inboxes/inbox/partitions").await["items"].take();
    let table = scenario.ok(&["partitions"]).await.stdout;
    let page = text(&service, "/inbox?name=inbox").await;
    assert_eq!(table.lines().count(), 2 + 9, "{table}");
    for (index, line) in table.lines().skip(2).enumerate() {
        for field in ["day", "table", "state", "hold"] {
            let value = served[index][field].as_str().unwrap_or("-");
            assert_contains(line, value);
            assert_contains(&page, value);
        }
        for field in ["inbox", "day", "table", "state", "hold", "removal_at"] {
            assert_eq!(listed[index][field], served[index][field]);
        }
    }
    assert_contains(&table, "kB  2027-03-10 12:0");
    let misspelt = scenario.inboxd(&["partitions", "--inbox=inbx"]).run().await;
    misspelt.fails(1, "public.inbx is not an inbox");
}

#[tokio::test]
async fn the_name_of_a_partition_stands_for_its_day_and_its_inbox() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox=orders"]).await;
    let of_other_inbox = scenario.inboxd(&["hold", FIRST_PARTITION, "--inbox=orders"]);
    of_other_inbox.run().await.fails(1, "`inboxd partitions`");

    let hold = scenario
        .ok(&["hold", FIRST_PARTITION, "--json"])
        .await
        .json();
    assert_eq!([&hold["inbox"], &hold["day"]], ["public.inbox", FIRST_DAY]);
    let service = scenario.serve().await;
    let path = format!("/v1/inboxes/inbox/partitions/inboxd_partitions.{FIRST_PARTITION}/hold");
    assert_eq!(service.send("DELETE", &path).await.status(), 204);
}

#[tokio::test]
async fn the_last_run_is_shown_even_if_it_was_idle_and_only_the_service_knows_the_next() {
    let scenario = Scenario::inbox().await;
    scenario.server.clock.step(TimeDelta::hours(1));
    let service = scenario.serve().await;
    let served = fresh_status(&scenario, &service).await;
    assert_eq!(served["schedule"], "0 3 * * *");
    assert_eq!(served["next_run_at"], "2027-03-02T03:00:00Z");
    let page = text(&service, "/").await;
    let link = format!(r#"run?id={}">13:0"#, served["last_run"]["id"]);
    for part in [&link, "finished ·", "run: Tue 2 Mar 03:00", "0 3 * * *"] {
        assert_contains(&page, part);
    }

    drop(service);
    scenario.server.clock.step(TimeDelta::hours(6));
    let status = scenario.ok(&["status", "--json"]).await.json();
    assert_eq!(status["last_run"], served["last_run"]);
    assert!(status["schedule"].is_null() && status["next_run_at"].is_null());
    let status = scenario.ok(&["status"]).await.stdout;
    assert_contains(&status, "Last maintenance run: Mon 1 Mar 13:0");
    assert_contains(&status, "(6 hours ago), finished.");
}

#[tokio::test]
async fn nothing_is_promised_for_the_time_of_a_pause() {
    let scenario = Scenario::second_day().await;
    let pause = scenario.ok(&["pause", "--for=1y"]).await.stdout;
    assert_contains(&pause, "until Wed 1 Mar 2028 18:0");

    let service = scenario.serve().await;
    let status = fresh_status(&scenario, &service).await;
    assert_eq!(status["next_run_at"], "2028-03-02T03:00:00Z");
    assert_contains(&text(&service, "/").await, "run: Thu 2 Mar 2028 03:00");
    assert_contains(
        &scenario.ok(&["partitions"]).await.stdout,
        "2028-03-02 18:0",
    );
    assert_contains(
        &scenario.ok(&["plan", "--days=1"]).await.stdout,
        "is paused",
    );
    assert_eq!(get(&service, "/v1/plan").await["paused"], status["paused"]);
}

#[tokio::test]
async fn the_policy_is_read_where_it_is_changed_and_its_values_go_both_ways() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    let path = "/v1/inboxes/inbox/policy";
    let change = service
        .request("PATCH", path)
        .json(&json!({ "retention": "90 days" }));
    let changed: Value = change.send().await.unwrap().json().await.unwrap();
    assert_eq!(changed["retention"], "90days");
    assert_eq!(get(&service, path).await, changed);
    assert_eq!(
        get(&service, "/v1/inboxes/other/policy").await["status"],
        404
    );

    let printed = scenario.ok(&["policy"]).await.stdout;
    let mut arguments = vec!["policy".to_owned()];
    for line in printed.lines().skip(2).filter(|line| !line.ends_with('-')) {
        let (name, value) = line.trim().split_once(' ').unwrap();
        arguments.push(format!("--{}={}", name.replace('_', "-"), value.trim()));
    }
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    assert_eq!(scenario.ok(&arguments).await.stdout, printed);
}

#[tokio::test]
async fn an_id_that_the_library_has_hashed_is_found_and_forgotten() {
    let scenario = Scenario::inbox().await;
    let inbox = Inbox::new("inbox").unwrap();
    for id in ["order-1", "order-2 "] {
        let message = Message::new(MessageId::new(id).unwrap(), "orders");
        let work = inbox.process(&scenario.app.pool, &message, async |_| anyhow::Ok(()));
        let _ = work.await.unwrap();
        assert_contains(&scenario.ok(&["message", id]).await.stdout, "its hash");
    }
    let forget = ["message", "order-2 ", "--forget", "--reason=replay"];
    assert_contains(&scenario.ok(&forget).await.stdout, "its hash");
    for id in ["order-1 ", "order-2 "] {
        scenario
            .inboxd(&["message", id])
            .run()
            .await
            .fails(1, "not found either");
    }

    let service = scenario.serve().await;
    for path in ["/v1/messages?key=order-1", "/message?key=order-1"] {
        assert_contains(&text(&service, path).await, "has looked up its hash");
    }
}

#[tokio::test]
async fn a_message_is_forgotten_if_it_is_locked_only_for_a_moment() {
    let scenario = Scenario::second_day().await;
    let key = message_id(1).to_string();
    let forget = scenario.inboxd(&["message", &key, "--forget", "--reason=replay"]);
    // The trigger fires after an attempt has tried to lock the message.
    let stop_after_attempt = "
        create function stop() returns trigger language plpgsql
            as 'begin perform public.gate(); return null; end';
        create trigger stop after delete on inbox execute function stop()";
    scenario.app.execute(stop_after_attempt).await;
    let gate = Gate::new(&scenario).await;

    let redelivery = scenario.open_transaction(&insert(1)).await;
    let forgetting = gate.stop(forget).await;
    commit(redelivery).await;
    gate.open().await;
    forgetting.await.unwrap().success();
    assert_eq!(scenario.deliver(1).await, Ok(1));
}

#[tokio::test]
async fn only_a_uuid_is_trimmed_and_a_truncated_one_is_never_called_a_new_message() {
    let scenario = Scenario::inbox_with(&[UUIDV7]).await;
    scenario.ok(&["init", "--inbox=guarded"]).await;
    let table = "create table mail (id text primary key); insert into mail values ('a')";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--yes", "--inbox=mail"]).await;

    let id = message_id(1).to_string();
    scenario.ok(&["message", &format!("{id} ")]).await;
    let padded = scenario.inboxd(&["message", "a ", "--inbox=mail"]);
    padded.run().await.fails(1, "no message with this key");

    for (flag, tries_hash) in [
        ("--inbox=inbox", false),
        ("--inbox=guarded", true),
        ("--json", true),
    ] {
        let truncated = scenario.inboxd(&["message", &id[..35], flag]).run().await;
        truncated.fails(1, "is not a UUID");
        assert!(!truncated.stderr.contains("new message"), "{truncated:?}");
        assert_eq!(truncated.stderr.contains("its hash"), tries_hash);
    }
}

#[tokio::test]
async fn a_service_whose_restart_would_shorten_the_retention_warns_after_five_minutes() {
    let scenario = Scenario::inbox().await;
    let serve = async |retention| {
        let program = scenario
            .inboxd(&["serve"])
            .env("INBOXD_RETENTION", retention);
        let started = scenario.server.clock.now();
        let service = program.config("observer.interval = '300ms'").start();
        service.status_after("/last_run/started_at", started).await;
        service
    };
    let (old, new) = (serve("30d").await, serve("45d").await);
    scenario.server.clock.step(TimeDelta::minutes(1));
    for service in [&old, &new] {
        assert_eq!(
            fresh_status(&scenario, service).await["problems"],
            json!([])
        );
    }
    assert_eq!(scenario.events("problem_began").await, [""; 0]);

    scenario.server.clock.step(TimeDelta::minutes(4));
    let problem = old.wait_for_status("warning").await["problems"][0].take();
    assert_eq!(problem["kind"], "policy_mismatch");
    assert_contains(&problem["detail"].to_string(), "from 45 days to 30 days");
    assert_eq!(fresh_status(&scenario, &new).await["problems"], json!([]));

    let remedy = problem["remedy"].as_str().unwrap();
    assert!(remedy.starts_with("If the stored policy is correct"));
    succeeded(scenario.shell(remedy.split('`').nth(1).unwrap(), &[]).await);
    let policies = scenario.ok(&["policy", "--json"]).await.json();
    assert_eq!(policies[0]["retention"], "30days");

    old.signal("HUP");
    eventually("the advice to restart", async || {
        old.log()
            .contains("`inboxd plan`, and restart")
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_output_says_that_a_pause_is_shortened_and_that_a_former_role_can_still_insert() {
    let scenario = Scenario::empty().await;
    let roles = "create role mail; create role sms; create role push";
    scenario.admin.execute(roles).await;
    scenario
        .ok(&["init", "--consumer-roles=mail,sms,push"])
        .await;

    let init = scenario.ok(&["init", "--consumer-roles=mail,sms"]).await;
    assert_contains(&init.stderr, "includes push. Such a role can still insert");
    let policy = scenario.ok(&["policy", "--consumer-roles=mail"]).await;
    assert_contains(&policy.stdout, "includes sms. Such a role can still insert");

    for (length, is_shorter) in [("1d", false), ("20d", false), ("1h", true)] {
        let text = scenario.ok(&["pause", "--for", length]).await.stdout;
        assert_eq!(text.contains("shortens an earlier pause"), is_shorter);
    }
}

#[tokio::test]
async fn the_history_of_a_former_inbox_is_shown_with_any_limit() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.ok(&["resume"]).await;
    // The last two events concern the whole database, so only a higher limit reaches the inbox's.
    for (limit, has_unmanage) in [("--limit=2", false), ("--limit=3", true)] {
        let history = scenario.ok(&["history", "--inbox=inbox", limit]).await;
        assert_contains(&history.stdout, "pause until");
        assert_contains(&history.stdout, "resume");
        assert_eq!(
            history.stdout.contains("unmanage public.inbox"),
            has_unmanage,
            "{history:?}"
        );
    }
    let misspelt = scenario.inboxd(&["history", "--inbox=inbx", "--limit=2"]);
    misspelt.run().await.fails(1, "is not an inbox");
}

#[tokio::test]
async fn an_adopted_table_is_listed_as_covering_all_days_up_to_its_last() {
    let scenario = Scenario::empty().await;
    let table = "create table mail (id text primary key); insert into mail values ('a')";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--yes", "--inbox=mail"]).await;
    let listed = scenario.ok(&["partitions"]).await.stdout;
    let row = listed.lines().find(|row| row.contains("today")).unwrap();
    assert!(row.starts_with("up to 2027-03-02 "), "{listed}");
}

#[tokio::test]
async fn the_banner_of_an_idle_inbox_names_its_warning() {
    let scenario = Scenario::inbox_with(&["--retention=1y"]).await;
    scenario.ok(&["policy", "--retention=7d"]).await;
    let page = text(&scenario.serve().await, "/").await;
    let banner = page.lines().find(|line| line.contains("<h1>1 warning"));
    assert_contains(banner.unwrap(), "shortened from 365 days 6 hours to 7 days");
}
