//! The dates that a plan gives to removals and freezes. Scenarios begin on Monday, 1 March.

use chrono::{DateTime, Utc};
use serde_json::Value;

use crate::support::{
    Output, Server,
    scenario::{GUARDED, Scenario, UUIDV7},
};

const SUNDAYS: &str = "0 3 * * 7";

async fn plan(scenario: &Scenario, cron: &str, flags: &[&str]) -> Output {
    let program = scenario.inboxd(&[&["plan"], flags].concat());
    let program = program.env("INBOXD_SCHEDULE__CRON", cron);
    program.run().await.success()
}

/// The steps with this action, each as `DAY on TIME`, without year and month.
fn dates(steps: &Value, action: &str) -> Vec<String> {
    let steps = steps.as_array().unwrap().iter();
    let date = |step: &Value| {
        let [day, at] = ["day", "at"].map(|field| step[field].as_str().unwrap());
        format!("{} on {}", &day[8..], &at[8..16])
    };
    let chosen = steps.filter(|step| step["action"] == action);
    chosen.map(date).collect()
}

fn march(day: u32, time: &str) -> DateTime<Utc> {
    format!("2027-03-{day:02}T{time}:00Z").parse().unwrap()
}

/// An inbox whose oldest partition is that of 1 March, and expires when the 3rd begins.
async fn inbox_of_one_day(mode: &str) -> Scenario {
    let scenario = Scenario::empty().await;
    let first_day = if mode == GUARDED { 1 } else { 2 };
    scenario.server.clock.set(march(first_day, "00:01"));
    scenario.ok(&["init", mode, "--retention=1d"]).await;
    scenario.server.clock.set(march(2, "00:01"));
    scenario.run().await;
    scenario.server.clock.set(march(2, "12:00"));
    scenario
}

#[tokio::test]
async fn a_removal_is_dated_by_the_first_scheduled_run_after_its_delay() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = inbox_of_one_day(mode).await;
        for (cron, days, expected) in [
            (SUNDAYS, "4", &[][..]),
            (
                SUNDAYS,
                "5",
                &[
                    "01 on 07T03:00",
                    "02 on 07T03:00",
                    "03 on 07T03:00",
                    "04 on 07T03:00",
                ],
            ),
            ("0 3 * * *", "3", &["01 on 04T03:00", "02 on 05T03:00"]),
            ("30 23 * * *", "3", &["01 on 04T23:30", "02 on 05T23:30"]),
            ("0 3 1 1 *", "30", &[]),
        ] {
            let steps = plan(&scenario, cron, &["--json", "--days", days]).await;
            assert_eq!(dates(&steps.json(), "drop"), expected, "{mode}, {cron}");
        }
        let each_second = plan(&scenario, "* * * * * *", &["--json", "--days=2"]).await;
        assert!(dates(&each_second.json(), "drop")[0].starts_with("01 on 04T00:0"));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_daily_schedule_can_remove_a_partition_a_day_after_its_date() {
    let scenario = inbox_of_one_day(UUIDV7).await;
    let service = scenario.serve().await;
    let plan = service.send("GET", "/v1/plan?days=3").await;
    let plan: Value = serde_json::from_str(&plan.text().await.unwrap()).unwrap();
    assert_eq!(dates(&plan["steps"], "drop")[0], "01 on 04T03:00");

    // A gap between two runs counts for at most half of the removal delay.
    for day in 3..=5 {
        for time in [march(day, "00:02"), march(day, "03:00")] {
            assert!(scenario.exists("inbox_2027_03_01").await, "{time}");
            scenario.server.clock.set(time);
            service.status_after("/last_run/started_at", time).await;
        }
    }
    scenario
        .wait_for("select where to_regclass('inbox_2027_03_01') is null")
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restart_does_not_make_a_weekly_schedule_remove_a_partition_before_its_date() {
    let scenario = inbox_of_one_day(UUIDV7).await;
    let steps = plan(&scenario, SUNDAYS, &["--json", "--days=14"]).await;
    let announced = dates(&steps.json(), "drop");

    // The partition of the 4th expires on Saturday. The restart at noon counts towards its delay.
    let config = format!("schedule.cron = '{SUNDAYS}'");
    for time in [march(6, "00:00"), march(6, "12:01"), march(7, "03:01")] {
        assert!(scenario.exists("inbox_2027_03_04").await, "{time}");
        scenario.server.clock.set(time);
        let service = scenario.inboxd(&["serve"]).config(&config).start();
        service.status_after("/last_run/started_at", time).await;
    }
    assert!(!scenario.exists("inbox_2027_03_04").await);
    assert_eq!(announced[3], "04 on 07T03:00");
}

#[tokio::test]
async fn a_plain_plan_names_the_next_removal_and_lists_one_that_is_due() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = inbox_of_one_day(mode).await;
        let assert_next = async |cron, day, time| {
            let text = plan(&scenario, cron, &[]).await.stdout;
            let expected = format!(
                "Nothing to do.\nThe next removal is that of inboxd_partitions.inbox_2027_03_{day}, \
                 on {time}"
            );
            assert!(text.contains(&expected), "{text}");
        };
        assert_next("*/10 * * * *", "01", "Thu 4 Mar 00:0").await;
        assert_next(SUNDAYS, "01", "Sun 7 Mar 03:00").await;
        scenario.ok(&["hold", "2027-03-01"]).await;
        assert_next("*/10 * * * *", "02", "Fri 5 Mar 00:0").await;

        // Two runs find that partition expired, so that a third would remove it.
        for day in 3..=5 {
            // A partition expires a day after the run that has closed it.
            scenario.server.clock.set(march(day, &format!("12:0{day}")));
            scenario.run().await;
        }
        scenario.skip_days(1);
        let steps = plan(&scenario, SUNDAYS, &["--json"]).await.json();
        assert_eq!(dates(&steps, "drop"), ["02 on 07T03:00"]);
    }
}

#[tokio::test]
async fn freezes_are_forecast_for_the_days_that_have_a_scheduled_run() {
    let settings = [
        ("autovacuum_freeze_max_age", "100000"),
        ("synchronous_commit", "off"),
        ("autovacuum", "off"),
    ];
    let scenario = Scenario::on(Server::start(&settings)).await;
    scenario.ok(&["init", "--ahead=2"]).await;
    let busy_day = "do 'begin
        for n in 1..25000 loop perform pg_current_xact_id(); commit; end loop;
    end'";
    scenario.app.execute(busy_day).await;
    scenario.live_days(1).await;
    scenario.admin.wait_for_statistics_of_inboxd().await;
    scenario.skip_days(1);

    let weekly = plan(&scenario, SUNDAYS, &["--json", "--days=7"]).await;
    let on_sunday = ["06 on 07T03:00", "08 on 07T03:00"];
    assert_eq!(dates(&weekly.json(), "freeze"), on_sunday);
    let evenings = plan(&scenario, "0 20 * * *", &["--json"]).await;
    let tonight = ["02 on 03T20:00", "04 on 03T20:00"];
    assert_eq!(dates(&evenings.json(), "freeze"), tonight);
}
