//! The web UI in a real browser, for one database and for many.

mod messages;

use std::collections::BTreeSet;

use serde_json::Value;
use tokio::{process::Command, time::timeout};

use crate::support::{
    ADMIN_TOKEN, Database, PATIENCE, eventually, free_port, inboxd,
    scenario::{FIRST_DAY, FIRST_PARTITION, Scenario, attempt, insert, message_id},
    shards::{Shards, name},
    succeeded,
};

/// Runs a script of the folder `browser`.
pub(crate) async fn run_browser(script: &str, arguments: &[&str]) {
    let mut node = Command::new("node");
    node.current_dir(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/compatibility/browser"
    ));
    node.env("TOKEN", ADMIN_TOKEN);
    let output = node.arg(script).args(arguments).kill_on_drop(true).output();
    succeeded(
        timeout(PATIENCE * 3, output)
            .await
            .expect("the browser ends")
            .unwrap(),
    );
}

#[tokio::test]
async fn an_operator_handles_a_message_a_partition_and_an_incident_in_the_browser() {
    let scenario = Scenario::second_day().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    let service = scenario.serve().await;

    let key = message_id(1).to_string();
    run_browser("web_ui.mjs", &[&service.url, &scenario.app.url, &key]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1), "it was forgotten");
}

#[tokio::test]
async fn the_password_prompt_of_a_browser_can_be_cancelled_and_accepts_only_a_token() {
    let read_token = "a-token-that-reads";
    let admin_token = "a-token-that-changes";
    let scenario = Scenario::inbox().await;
    let service = scenario
        .inboxd(&["serve"])
        .env("INBOXD_READ_TOKEN", read_token)
        .env("INBOXD_ADMIN_TOKEN", admin_token)
        .start();
    eventually("the service answers", async || {
        service.request("GET", "/healthz").send().await.ok()
    })
    .await;

    run_browser("login.mjs", &[&service.url, read_token, admin_token]).await;
}

#[tokio::test]
async fn a_button_describes_its_command_and_shows_its_result_or_its_error() {
    let scenario = Scenario::second_day().await;
    let service = scenario.serve().await;
    let mut help = String::new();
    for command in ["hold", "release"] {
        help += &scenario.ok(&[command, "--help"]).await.stdout;
    }
    let key = message_id(1).to_string();
    run_browser("results.mjs", &[&service.url, &key, &help]).await;
}

#[tokio::test]
async fn the_page_explains_a_refused_token_a_wrong_address_an_untested_inbox_and_an_outage() {
    let scenario = Scenario::inbox().await;
    let trigger = "create table audit (topic text check (false));
        create function mine() returns trigger language plpgsql
          as 'begin insert into audit default values; return null; end';
        create trigger mine before insert on inbox execute function mine()";
    scenario.app.execute(trigger).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, ADMIN_TOKEN).unwrap();
    let path = file.path().to_str().unwrap();
    let config = format!(
        "observer.interval = '300ms'\nhttp.admin_tokens = [{{ name = 'ops', file = '{path}' }}]"
    );
    let program = scenario.inboxd(&["serve"]).without_token();
    let service = program.config(&config).start();
    service.wait_for_listener().await;

    run_browser("troubles.mjs", &[&service.url, &scenario.admin.url, path]).await;
}

#[tokio::test]
async fn run_maintenance_removes_only_what_its_dialog_names_and_reports_each_failed_step() {
    let scenario = Scenario::first_partition_due().await;
    let service = scenario.serve().await;
    run_browser("removals.mjs", &[&service.url, &scenario.app.url]).await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn a_page_shows_the_time_of_its_content_and_keeps_values_and_dates_readable() {
    let scenario = Scenario::second_day().await;
    let two_lines = r"update inbox set topic = E'first line\n  second line'";
    scenario.app.execute(two_lines).await;
    let reason = format!(
        "--reason={}",
        "The auditors need these messages. ".repeat(6)
    );
    scenario.ok(&["hold", FIRST_DAY, &reason]).await;
    let service = scenario.serve().await;
    run_browser("reading.mjs", &[&service.url, &message_id(1).to_string()]).await;
}

#[tokio::test]
async fn a_button_says_that_nothing_has_changed_if_postgresql_has_stopped() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    scenario.server.stop();
    run_browser("outage.mjs", &[&service.url]).await;
}

#[tokio::test]
async fn a_page_shows_no_outdated_status_and_leads_to_no_dead_end() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    let empty = scenario.server.database().await;
    let without_inbox = inboxd(&empty, &["serve"]).start();
    let nowhere = Database::on_port(free_port(), "postgres");
    let without_database = inboxd(&nowhere, &["serve"]).start();
    let without_tokens = inboxd(&empty, &["serve"]).without_token().start();

    let mut arguments = vec![service.url.as_str(), scenario.admin.url.as_str()];
    for other in [&without_inbox, &without_database, &without_tokens] {
        other.wait_for_listener().await;
        arguments.push(&other.url);
    }
    run_browser("dead_ends.mjs", &arguments).await;
}

/// `DATABASES=100` runs it at full size.
#[tokio::test]
async fn a_stopped_server_a_silent_one_and_a_dropped_database_delay_no_other() {
    let count = std::env::var("DATABASES").map_or(7, |count| count.parse().unwrap());
    let shards = Shards::new(count).await;
    let service = shards.inboxd(&["serve", "--init"], "").start();
    let mut failing = BTreeSet::new();
    for day_number in 0..=20 {
        if day_number == 3 {
            shards.servers[1].stop();
            shards.proxy.mute();
            let drop = format!("drop database {} (force)", shards.databases[3].name());
            Database::on_port(shards.servers[0].port, "postgres")
                .execute(&drop)
                .await;
            failing.extend((0..count).filter(|n| n % 3 > 0 || *n == 3).map(name));
        }
        shards.set_day(day_number);
        shards.wait_for(&service, &failing).await;
        for (number, database) in shards.databases.iter().enumerate() {
            if !failing.contains(&name(number)) {
                let both = format!(
                    "{}; {}",
                    insert(day_number.max(1) as u32 - 1),
                    insert(day_number as u32)
                );
                assert_eq!(
                    attempt(database, &both).await,
                    Ok(1),
                    "{number} on day {day_number}"
                );
            }
        }
    }
    let count_partitions = "select count(*) from pg_inherits where inhparent = 'inbox'::regclass";
    assert!(
        shards.databases[6].value::<i64>(count_partitions).await <= 18,
        "expired days are dropped"
    );

    let health = service.send("GET", "/healthz").await;
    assert_eq!(health.status(), 503);
    let titles = health.json::<Value>().await.unwrap()["problems"].take();
    let titles = titles.as_array().unwrap().iter().flat_map(Value::as_str);
    let named = titles.map(|title| title.split(':').next().unwrap().to_owned());
    assert_eq!(BTreeSet::from_iter(named), failing);
    assert_eq!(
        service
            .send("GET", "/databases/shard_000/healthz")
            .await
            .status(),
        200
    );
    let metrics = service.send("GET", "/metrics").await.text().await.unwrap();
    for series in [
        r#"inboxd_database_up{database="shard_001"} 0"#,
        r#"inboxd_inbox_status{database="shard_000",inbox="public.inbox",status="healthy"} 1"#,
    ] {
        assert!(metrics.contains(series), "{series} in {metrics}");
    }
    assert!(service.log().contains(r#"database{name="shard_001"}"#));
    run_browser("databases.mjs", &[&service.url, &count.to_string()]).await;

    shards.servers[1].resume();
    shards.proxy.restore();
    failing.remove(&name(3));
    // The partitions that expired during the outage are overdue until their removal delay ends.
    for day_number in 20..22 {
        let today = shards.servers[0].clock.now().date_naive().to_string();
        for recovered in &failing {
            eventually("an overdue partition as the only problem", async || {
                let status = service.status().await?;
                let database = &status["databases"][recovered];
                let problems = database["problems"].as_array()?;
                let has_run = database["last_run"]["started_at"].as_str()? > today.as_str();
                (has_run && problems.len() == 1 && problems[0]["kind"] == "overdue_partition")
                    .then_some(())
            })
            .await;
        }
        shards.set_day(day_number + 1);
    }
    shards.wait_for(&service, &[name(3)].into()).await;
}
