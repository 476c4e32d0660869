//! Every interface announces the date on which the service then removes a partition.

use std::collections::BTreeMap;

use chrono::{DateTime, Datelike, TimeDelta, TimeZone, Utc};
use serde_json::Value;

use crate::support::scenario::{Scenario, UUIDV7};

const EVERY_TEN_MINUTES: &str = "*/10 * * * *";

/// The removal time of each partition, by its name.
type Dates = BTreeMap<String, DateTime<Utc>>;

fn dates<'a>(rows: impl IntoIterator<Item = &'a Value>, table: &str, at: &str) -> Dates {
    let date = |row: &Value| {
        let [table, at] = [table, at].map(|field| row[field].as_str().expect(field));
        (table.to_owned(), at.parse().unwrap())
    };
    rows.into_iter().map(date).collect()
}

async fn json(scenario: &Scenario, cron: &str, arguments: &[&str]) -> Value {
    let program = scenario.inboxd(&[arguments, &["--json"]].concat());
    let program = program.env("INBOXD_SCHEDULE__CRON", cron);
    program.run().await.success().json()
}

/// Makes a new inbox, a UUIDv7 inbox and an adopted table on 1 March. Returns the dates that
/// `inboxd partitions` lists, after comparing them with those of `plan` and `adopt`.
async fn announce(scenario: &Scenario, cron: &str, pause: Option<&str>) -> Dates {
    let policy = ["--retention=1d", "--ahead=5"];
    for inbox in [&["init"][..], &["init", "--inbox=ids", UUIDV7]] {
        scenario.ok(&[inbox, &policy].concat()).await;
    }
    let table = "create table old (id int primary key); insert into old values (1)";
    scenario.app.execute(table).await;
    let adopt = |flag| [&["adopt", "--inbox=old", flag][..], &policy].concat();
    let pause = async || {
        if let Some(length) = pause {
            scenario.ok(&["pause", length]).await;
        }
    };
    pause().await;
    let adoption = json(scenario, cron, &adopt("--dry-run")).await;
    scenario.ok(&["resume"]).await;
    scenario.ok(&adopt("--yes")).await;
    pause().await;

    let listed = json(scenario, cron, &["partitions"]).await;
    let listed = dates(listed.as_array().unwrap(), "table", "removal_at");
    let steps = json(scenario, cron, &["plan", "--days=14"]).await;
    let steps = steps.as_array().unwrap().iter();
    let drops = steps.filter(|step| step["action"] == "drop");
    let planned = dates(drops, "partition", "at");
    for (table, at) in &listed {
        assert_eq!(planned[table].date_naive(), at.date_naive(), "{table}");
    }
    let adopted = listed.iter().find(|(table, _)| table.ends_with("_adopted"));
    let forecast = adoption["forecast"]["original_removed_at"].as_str();
    assert!(
        forecast
            .unwrap()
            .starts_with(&adopted.unwrap().1.date_naive().to_string()),
        "{forecast:?}, {adopted:?}"
    );
    listed
}

#[tokio::test]
async fn each_partition_of_a_new_inbox_has_the_date_of_the_plan() {
    let scenario = Scenario::empty().await;
    let listed = announce(&scenario, "0 3 * * *", None).await;
    let first = listed["inboxd_partitions.inbox_2027_03_01"];
    assert_eq!(first.to_string(), "2027-03-05 03:00:00 UTC");

    let service = scenario.serve().await;
    let served = service.send("GET", "/v1/inboxes/inbox/partitions").await;
    let served: Value = served.json().await.unwrap();
    for (table, at) in dates(served["items"].as_array().unwrap(), "table", "removal_at") {
        assert_eq!(listed[&table], at, "{table}");
    }
    let page = service.send("GET", "/inbox?name=inbox").await;
    assert!(page.text().await.unwrap().contains("Fri 5 Mar 03:00"));
}

/// Moves the service's clock to these minutes of each day, and compares what is left each evening
/// with what was announced.
async fn live_until_the_removals(cron: &str, pause: Option<&str>, minutes: fn(i64) -> Vec<i64>) {
    let scenario = Scenario::empty().await;
    let announced = announce(&scenario, cron, pause).await;
    let config = format!("observer.interval = '300ms'\nschedule.cron = '{cron}'");
    let service = scenario.inboxd(&["serve"]).config(&config).start();
    let started = scenario.server.clock.now();
    service.status_after("/observed_at", started).await;

    let first_of = |prefix: &str| {
        let of_inbox = announced.iter().filter(|(name, _)| name.contains(prefix));
        of_inbox.map(|(_, at)| at.day()).min().unwrap()
    };
    let last_day = [".inbox_", ".ids_", ".old_"]
        .map(first_of)
        .into_iter()
        .max();
    for day in 2..=last_day.unwrap() {
        let midnight = Utc.with_ymd_and_hms(2027, 3, day, 0, 0, 0).unwrap();
        for (index, minute) in minutes(day.into()).into_iter().enumerate() {
            let time = midnight + TimeDelta::minutes(minute);
            scenario.server.clock.set(time);
            if index == 0 || cron == EVERY_TEN_MINUTES {
                service.status_after("/last_run/started_at", time).await;
            }
            // A health check starts any run that is not on the schedule.
            service.status_after("/observed_at", time).await;
            let idle =
                "select where not exists (select from inboxd.runs where finished_at is null)";
            scenario.wait_for(idle).await;
        }
        for (table, at) in &announced {
            let exists = scenario.exists(table).await;
            assert_eq!(exists, day < at.day(), "{table} on day {day}, not {at}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_default_schedule_removes_on_the_announced_date() {
    live_until_the_removals(EVERY_TEN_MINUTES, None, |_| vec![2, 480, 960]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_daily_schedule_removes_on_the_announced_date_even_if_the_nightly_run_is_early() {
    // Each night closes its partition just before the one of the previous night expires.
    live_until_the_removals("0 0 * * *", None, |day| vec![0, 8 - day, 8]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn after_a_pause_the_service_removes_on_the_announced_date() {
    live_until_the_removals(EVERY_TEN_MINUTES, Some("--for=60h"), |_| vec![2, 480, 960]).await;
}
