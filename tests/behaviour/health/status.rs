//! One health status everywhere: the web UI, health, status, metrics, the program and its exit code
//! agree on states that are made for real.

use std::time::Duration;

use chrono::TimeDelta;
use serde_json::{Value, json};

use crate::support::gate::Gate;
use crate::support::scenario::Scenario;
use crate::support::{Database, Server, Service, database, eventually, inboxd};

/// An expired partition is removed at once, and the schedule repairs nothing before the night.
const CONFIG: &str = "schedule.cron = '0 3 * * *'
    [[inbox]]
    table = 'inbox'
    retention = '1d'
    removal_delay = '0s'";

/// The longest time from a cause to the health status, and from the remedy to its end.
const DELAY: Duration = Duration::from_secs(20);

/// A service, and everything that shows its health status.
struct Views {
    database: Database,
    service: Service,
}

impl Views {
    async fn start(database: Database) -> Self {
        inboxd(&database, &["init"])
            .config(CONFIG)
            .run()
            .await
            .success();
        let service = inboxd(&database, &["serve"]).config(CONFIG).start();
        let views = Self { database, service };
        views.agree("healthy", None).await;
        views
    }

    /// The program has the clock of the shared server, which is far from midnight.
    async fn on(server: &Server) -> Self {
        let mut own = server.database().await;
        own.clock = database().await.clock;
        server.clock.set(own.clock.unwrap().now());
        Self::start(own).await
    }

    /// Waits for a health status with this problem alone, compares all views, and returns the
    /// problem.
    async fn agree(&self, expected_status: &str, title: Option<&str>) -> Value {
        let expected = format!("{expected_status}: {title:?}");
        let problems = eventually(&expected, async || {
            let status = self.service.status().await?;
            let problems = status["problems"].as_array()?.clone();
            let found = problems
                .iter()
                .filter_map(|problem| problem["title"].as_str());
            let is_expected = found.eq(title) && status["status"] == expected_status;
            is_expected.then_some(problems)
        });
        let problems = tokio::time::timeout(DELAY, problems).await;
        let problems = problems.unwrap_or_else(|_| panic!("{expected}: {}", self.service.log()));
        self.check_endpoints(expected_status, title).await;
        self.check_command(expected_status, &problems).await;
        problems.into_iter().next().unwrap_or_default()
    }

    async fn check_endpoints(&self, expected_status: &str, title: Option<&str>) {
        let page = self.service.send("GET", "/").await;
        let page = page.text().await.unwrap();
        assert!(
            page.contains(&format!("<div id=\"state\" class=\"{expected_status}")),
            "{page}"
        );
        let on_page: Vec<&str> = page
            .split("<h3>")
            .skip(1)
            .filter_map(|part| part.split("</h3>").next())
            .collect();
        assert_eq!(on_page, Vec::from_iter(title));

        let health = self.service.send("GET", "/healthz").await;
        assert_eq!(
            health.status().as_u16(),
            if expected_status == "failing" {
                503
            } else {
                200
            }
        );
        let health: Value = health.json().await.unwrap();
        let titles: Vec<&str> = title.into_iter().collect();
        assert_eq!(
            health,
            serde_json::json!({ "status": expected_status, "problems": titles })
        );

        let metrics = self.service.send("GET", "/metrics").await;
        let metrics = metrics.text().await.unwrap();
        assert!(
            metrics.contains(&format!(
                "inboxd_status{{status=\"{expected_status}\"}} 1\n"
            )),
            "{metrics}"
        );
    }

    async fn check_command(&self, expected_status: &str, problems: &[Value]) {
        let program = inboxd(&self.database, &["status", "--json"])
            .config(CONFIG)
            .run()
            .await;
        let code = ["healthy", "warning", "failing"]
            .iter()
            .position(|name| *name == expected_status);
        assert_eq!(program.code.map(|code| code as usize), code, "{program:?}");
        let same = |problem: &Value| {
            [
                problem["id"].clone(),
                problem["title"].clone(),
                problem["remedy"].clone(),
            ]
        };
        let shown: Vec<_> = program.json()["problems"]
            .as_array()
            .unwrap()
            .iter()
            .map(same)
            .collect();
        assert_eq!(shown, problems.iter().map(same).collect::<Vec<_>>());
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_missing_partition_is_created_at_once_and_a_problem_only_if_that_fails() {
    let views = Views::start(database().await).await;
    let database = &views.database;
    let (first, third, fourth) = (
        database.partition_name(1).await,
        database.partition_name(3).await,
        database.partition_name(4).await,
    );
    database
        .execute(&format!("drop table {first}, {third}"))
        .await;
    database.wait_for_table(&first).await;
    database.wait_for_table(&third).await;
    assert!(
        !views.service.log().contains("WARN"),
        "{}",
        views.service.log()
    );

    let in_the_way =
        format!("drop table {fourth}; create view inboxd_partitions.{fourth} as select");
    database.execute(&in_the_way).await;
    let day: String = database
        .value("select to_char(now() at time zone 'UTC' + interval '4 days', 'Dy FMDD Mon')")
        .await;
    let problem = views
        .agree("warning", Some(&format!("inbox: no partition for {day}")))
        .await;
    assert!(
        problem["detail"]
            .as_str()
            .unwrap()
            .contains("already exists"),
        "{problem}"
    );

    database.execute(&format!("drop view {fourth}")).await;
    views.service.send("POST", "/v1/runs").await;
    views.agree("healthy", None).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn what_can_lose_or_double_messages_is_failing_until_the_remedy_is_followed() {
    let views = Views::start(database().await).await;
    let database = &views.database;
    let today = database.partition_name(0).await;

    database
        .execute(&format!(
            "create unique index one_per_topic on {today} (topic)"
        ))
        .await;
    let problem = views
        .agree(
            "failing",
            Some("inbox: an additional unique index can reject new messages"),
        )
        .await;
    assert!(
        problem["remedy"]
            .as_str()
            .unwrap()
            .contains("one_per_topic"),
        "{problem}"
    );
    database.execute("drop index one_per_topic").await;
    views.agree("healthy", None).await;

    // The partitions carry our marker, whatever the name of their table.
    database
        .execute("alter table inbox rename to inbox_old")
        .await;
    let title = "inbox: the table does not exist, because the inbox was renamed to \
        public.inbox_old";
    let problem = views.agree("failing", Some(title)).await;
    assert!(
        problem["remedy"]
            .as_str()
            .unwrap()
            .contains("restore its old name"),
        "{problem}"
    );
    inboxd(database, &["run"]).config(CONFIG).run().await;
    database
        .execute("alter table inbox_old rename to inbox")
        .await;
    views.agree("healthy", None).await;
    assert_eq!(
        database
            .value::<i64>("select count(*) from pg_inherits where inhparent = 'inbox'::regclass")
            .await,
        8
    );

    let rule = "alter table inbox add constraint rule check (topic in ('orders')) not valid";
    database.execute(rule).await;
    views.agree("healthy", None).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_server_that_is_read_only_or_stopped_is_failing_and_the_last_state_stays() {
    let server = Server::start(&[]);
    let views = Views::on(&server).await;
    let database = &views.database;

    let configure = async |change: &str| {
        let script = format!("alter system {change}; select pg_reload_conf()");
        database.psql(&script).await.unwrap();
    };
    configure("set default_transaction_read_only = on").await;
    let problem = views.agree("failing", Some("inbox: inserts fail")).await;
    assert!(
        problem["detail"].as_str().unwrap().contains("read-only"),
        "{problem}"
    );

    server.stop();
    views
        .agree("failing", Some("The database cannot be reached"))
        .await;
    let status = views.service.status().await.unwrap();
    assert_eq!(status["stale"], true);
    assert_eq!(
        status["inboxes"][0]["partitions"].as_array().unwrap().len(),
        8
    );
    let ready = views.service.send("GET", "/readyz").await;
    assert!(ready.status().is_success());

    server.resume();
    configure("reset default_transaction_read_only").await;
    views.agree("healthy", None).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn different_clocks_are_a_warning() {
    let server = Server::start(&[]);
    let views = Views::on(&server).await;
    server.clock.step(TimeDelta::minutes(10));
    views
        .agree(
            "warning",
            Some("The clocks of the database server and the inboxd host differ by 10 minutes"),
        )
        .await;
    server.clock.step(TimeDelta::minutes(-10));
    views.agree("healthy", None).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_past_partition_that_vanished_is_failing_until_it_is_acknowledged() {
    let views = Views::start(database().await).await;
    let database = &views.database;
    let yesterday = database.partition_name(-1).await;
    database
        .execute(&format!(
            "create table {yesterday} partition of inbox for values
                 from (date_trunc('day', now(), 'UTC') - interval '1 day')
                 to (date_trunc('day', now(), 'UTC'));
             alter table {yesterday} add primary key (message_id)"
        ))
        .await;
    let remembered = format!("select from inboxd.partitions where name = 'public.{yesterday}'");
    views.service.send("POST", "/v1/runs").await;
    database.wait_for(&remembered).await;
    views.agree("healthy", None).await;

    database.execute(&format!("drop table {yesterday}")).await;
    let a_day_ago = "now() at time zone 'UTC' - interval '1 day'";
    let shown: String = database
        .value(&format!("select to_char({a_day_ago}, 'Dy FMDD Mon')"))
        .await;
    let title = format!("inbox: the messages of {shown} are gone");
    let problem = views.agree("failing", Some(&title)).await;
    let remedy = problem["remedy"]
        .as_str()
        .unwrap()
        .split('`')
        .nth(1)
        .unwrap()
        .to_owned();
    let arguments: Vec<&str> = remedy.split(' ').skip(1).collect();
    inboxd(database, &arguments)
        .config(CONFIG)
        .run()
        .await
        .success();
    views.agree("healthy", None).await;
}

#[tokio::test]
async fn clocks_that_jump_together_while_they_are_compared_still_agree() {
    for reading in ["before_jump", "real_clock()"] {
        let scenario = Scenario::inbox().await;
        scenario.server.clock.step(TimeDelta::minutes(10));
        let gate = Gate::new(&scenario).await;
        let stop_at_reading = format!(
            "alter function pg_catalog.clock_timestamp rename to real_clock;
             create function pg_catalog.clock_timestamp() returns timestamptz language plpgsql as $$
             declare
                 before_jump timestamptz := real_clock();
             begin
                 perform public.gate() where current_query() ~ 'as lacks_standby';
                 return {reading};
             end $$"
        );
        scenario.admin.execute(&stop_at_reading).await;

        let status = gate.stop(scenario.inboxd(&["status", "--json"])).await;
        // A step forward could end the query's timeout.
        scenario.server.clock.step(TimeDelta::minutes(-10));
        gate.open().await;
        let status = status.await.unwrap().json();
        assert_eq!(status["problems"], json!([]), "{reading}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_replay_that_moves_the_row_of_the_test_insert_is_no_problem() {
    let scenario = Scenario::inbox().await;
    let fill =
        "insert into inbox select gen_random_uuid(), 'orders' from generate_series(1, 10000)";
    scenario.app.execute(fill).await;
    scenario.live_days(1).await;
    // The replay always moves the first row of yesterday, which is also the sample of the test.
    let replay = "do $$ declare id uuid; begin
        for id in select message_id from inbox loop
            insert into inbox values (id, 'orders') on conflict do nothing;
            commit;
        end loop;
    end $$";
    let consumer = scenario.app.clone();
    let replay = tokio::spawn(async move { consumer.execute(replay).await });
    while !replay.is_finished() {
        assert_eq!(scenario.problems().await, [""; 0]);
    }
    replay.await.unwrap();
}
