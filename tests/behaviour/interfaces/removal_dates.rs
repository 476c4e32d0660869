//! Every interface announces the same date, before which no scheduled run removes a partition.

use std::collections::BTreeMap;

use chrono::{DateTime, Datelike, TimeDelta, TimeZone, Utc};
use serde_json::Value;

use crate::support::scenario::{FIRST_DAY, Scenario, UUIDV7};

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
    assert_eq!(first.to_string(), "2027-03-04 03:00:00 UTC");

    let service = scenario.serve().await;
    let served = service.send("GET", "/v1/inboxes/inbox/partitions").await;
    let served: Value = served.json().await.unwrap();
    for (table, at) in dates(served["items"].as_array().unwrap(), "table", "removal_at") {
        assert_eq!(listed[&table], at, "{table}");
    }
    let page = service.send("GET", "/inbox?name=inbox").await;
    assert!(page.text().await.unwrap().contains("Thu 4 Mar 03:00"));
}

#[tokio::test]
async fn a_partition_that_keep_while_keeps_has_the_reason_instead_of_a_date() {
    let policy = [
        "--retention=1d",
        "--removal-delay=0s",
        "--keep-while=topic = 'test'",
    ];
    let scenario = Scenario::inbox_with(&policy).await;
    scenario.live_days(1).await;
    scenario.skip_days(2);
    scenario.run().await;

    let reason = "a row matches keep_while";
    let table = scenario.ok(&["partitions"]).await.stdout;
    let row = table
        .lines()
        .find(|row| row.starts_with(FIRST_DAY))
        .unwrap();
    assert!(row.contains(reason) && !row.contains("UTC"), "{table}");

    // The first run of the service is not a scheduled one, and tries no removal.
    let service = scenario.serve().await;
    let served = service.send("GET", "/v1/inboxes/inbox/partitions").await;
    let served: Value = served.json().await.unwrap();
    assert_eq!(served["items"][0]["removal_at"], Value::Null);
    assert_eq!(served["items"][0]["removal_obstacle"], reason);
    assert!(served["items"][1]["removal_at"].is_string(), "{served}");
    let page = service.send("GET", "/inbox?name=inbox").await;
    assert!(page.text().await.unwrap().contains(&format!(">{reason}<")));

    scenario.ok(&["policy", "--keep-while="]).await;
    let listed = json(&scenario, EVERY_TEN_MINUTES, &["partitions"]).await;
    assert!(listed[0]["removal_at"].is_string(), "{listed}");
}

#[tokio::test]
async fn the_forecast_of_the_disk_assumes_the_latest_removal_of_a_weekly_schedule() {
    let scenario = Scenario::empty().await;
    let table = "create table old (id int primary key);
        insert into old select generate_series(1, 10000); analyze old";
    scenario.app.execute(table).await;
    let dry_run = ["adopt", "--inbox=old", "--dry-run", "--retention=1d"];
    let disk = json(&scenario, "0 3 * * 7", &dry_run).await["forecast"]["disk"].take();
    let number = |field: &str| disk[field].as_i64().unwrap();
    let days = |field| number(field) / number("rows_per_day") / number("bytes_per_row");

    // Thursday's partition is due on Sunday, or can miss that run and stay for another week.
    assert_eq!(
        ["long_run_min_bytes", "long_run_max_bytes"].map(days),
        [2, 10]
    );
}

/// Moves the service's clock to these minutes of each day, and compares what is left each evening
/// with what was announced. Only a sparse schedule may be late, by one day.
async fn live_until_the_removals(cron: &str, pause: Option<&str>, minutes: fn(i64) -> Vec<i64>) {
    let days_late = u32::from(cron != EVERY_TEN_MINUTES);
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
    for day in 2..=last_day.unwrap() + days_late {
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
            let is_in_time = if exists {
                day < at.day() + days_late
            } else {
                day >= at.day()
            };
            assert!(is_in_time, "{table} on day {day}, with the date {at}");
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
async fn a_daily_schedule_removes_within_a_day_of_the_date_even_if_the_nightly_run_is_early() {
    // Each night closes its partition just before the one of the previous night expires.
    live_until_the_removals("0 0 * * *", None, |day| vec![0, 8 - day, 8]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn after_a_pause_the_service_removes_on_the_announced_date() {
    live_until_the_removals(EVERY_TEN_MINUTES, Some("--for=60h"), |_| vec![2, 480, 960]).await;
}
