//! Runs share a few connection slots on a server, so that the application always gets its
//! connections.

use chrono::{TimeDelta, TimeZone, Utc};
use serde_json::Value;
use sqlx::{ConnectOptions, Connection};
use tokio_util::sync::CancellationToken;

use crate::support::{
    Database, Program, Server, Service, eventually, inboxd, scenario::Scenario, standby::Standby,
};

/// A statement that contains the name of a role `gate: …` sleeps for as long as that role exists.
/// Roles are the same in all databases of a server.
const GATES: &str = "
    create function wait_at_gate() returns event_trigger language plpgsql as $$ begin
      while exists (
        select from pg_roles where rolname ^@ 'gate: ' and current_query() ~ substr(rolname, 7)
      ) loop
        perform pg_sleep(0.2);
      end loop;
    end $$;
    create event trigger wait_at_gate on ddl_command_end execute function wait_at_gate()";

const NEW_PARTITION: &str = "inbox_2027_03_09";
const FILTER_BUILD: &str = "fingerprints bytea";

/// One server with many databases of the role `app`, each with an inbox.
struct Site {
    admin: Database,
    databases: Vec<Database>,
    server: Server,
}

impl Site {
    async fn new(count: usize, max_connections: usize) -> Self {
        let server = Server::start(&[("max_connections", &max_connections.to_string())]);
        server
            .clock
            .set(Utc.with_ymd_and_hms(2027, 3, 1, 12, 0, 0).unwrap());
        let admin = Database::on_port(server.port, "postgres");
        admin.execute("create role app login").await;

        let mut databases = Vec::new();
        for _ in 0..count {
            let database = server.database().await;
            let give = format!("alter database {} owner to app", database.name());
            admin.execute(&give).await;
            databases.push(database);
        }
        let site = Self {
            admin,
            databases,
            server,
        };
        let init = site.inboxd(&["serve", "--init"]).start();
        site.wait_for_runs(&init).await;
        drop(init);
        site.admin.wait_for_end_of_inboxd().await;
        site
    }

    fn inboxd(&self, arguments: &[&str]) -> Program {
        let mut config = "schedule.cron = '1 0 * * *'\n".to_owned();
        for database in &self.databases {
            let url = database.url.replace("//postgres@", "//app@");
            config += &format!("databases.{}.url = '{url}'\n", database.name());
        }
        inboxd(&self.admin, arguments)
            .env("DATABASE_URL", "")
            .config(&config)
            .clock(&self.server.clock)
    }

    /// Waits until each database is healthy, and has had a run today.
    async fn wait_for_runs(&self, service: &Service) {
        let today = self.server.clock.now().date_naive().to_string();
        for database in &self.databases {
            let path = format!("/databases/{}/v1/status", database.name());
            eventually(&path, async || {
                let response = service.request("GET", &path).send().await.ok()?;
                let status: Value = response.json().await.ok()?;
                let has_run = status["last_run"]["started_at"].as_str() > Some(&today);
                (has_run && status["status"] == "healthy").then_some(())
            })
            .await;
        }
    }

    async fn close_gate(&self, statement: &str) {
        let create = format!(r#"create role "gate: {statement}""#);
        self.admin.execute(&create).await;
    }

    async fn open_gate(&self, statement: &str) {
        let drop = format!(r#"drop role "gate: {statement}""#);
        self.admin.execute(&drop).await;
    }

    /// Waits until exactly `count` sessions are at a gate, and inboxd has no other connections
    /// than these and one for each database.
    async fn wait_until_at_gate(&self, count: usize) {
        let all = self.databases.len() + count;
        self.admin
            .wait_for(&format!(
                "select from pg_stat_activity where application_name = 'inboxd'
                 having count(*) = {all} and count(*) filter (where wait_event = 'PgSleep') = {count}"
            ))
            .await;
    }

    async fn wait_in_each_database(&self, query: &str) {
        for database in &self.databases {
            database.wait_for(query).await;
        }
    }
}

#[tokio::test]
async fn four_runs_work_at_once_three_of_them_scan_and_the_api_waits_for_none() {
    let site = Site::new(7, 100).await;
    for database in &site.databases {
        database.execute(GATES).await;
    }
    site.close_gate(NEW_PARTITION).await;
    site.close_gate(FILTER_BUILD).await;
    site.server.clock.step(TimeDelta::days(1));
    let service = site.inboxd(&["serve"]).start();
    site.wait_until_at_gate(4).await;

    let waiting: String = site
        .admin
        .value(
            "select datname::text from pg_stat_activity where application_name = 'inboxd'
             group by datname order by count(*) limit 1",
        )
        .await;
    let plan = format!("/databases/{waiting}/v1/plan");
    assert_eq!(service.send("GET", &plan).await.status(), 200);
    let runs = format!("/databases/{waiting}/v1/runs");
    assert_eq!(service.send("POST", &runs).await.status(), 202);

    site.open_gate(NEW_PARTITION).await;
    let has_new_partition = format!("select from pg_class where relname = '{NEW_PARTITION}'");
    site.wait_in_each_database(&has_new_partition).await;
    site.wait_until_at_gate(3).await;

    site.open_gate(FILTER_BUILD).await;
    let has_filter =
        "select from inboxd.events where description ~ 'created.*built the duplicate filter'";
    site.wait_in_each_database(has_filter).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn runs_that_wait_for_another_process_leave_a_slot_for_the_others() {
    let site = Site::new(6, 100).await;
    let (free, locked) = site.databases.split_last().unwrap();
    let mut other_runs = Vec::new();
    for database in locked {
        let mut session = database.connect().await;
        let lock = sqlx::raw_sql("select pg_advisory_lock(x'696e626f7864'::bigint)");
        lock.execute(&mut session).await.unwrap();
        other_runs.push(session);
    }

    site.server.clock.step(TimeDelta::days(1));
    let mut run = site.inboxd(&["run"]).start();
    let has_new_partition = format!("select from pg_class where relname = '{NEW_PARTITION}'");
    free.wait_for(&has_new_partition).await;
    site.admin
        .wait_for(
            "select from pg_stat_activity where application_name = 'inboxd' having count(*) = 3",
        )
        .await;

    drop(other_runs);
    site.wait_in_each_database(&has_new_partition).await;
    assert!(run.ended().await.success(), "{}", run.log());
}

#[tokio::test]
async fn runs_share_one_wait_for_a_standby_that_takes_no_slot_and_can_be_turned_off() {
    let site = Site::new(6, 100).await;
    let standby = Standby::of(&site.server, &site.admin, None).await;
    let _report = standby.open_report("select").await;
    site.server.clock.step(TimeDelta::days(1));
    // Three databases have only their old filter to remove, and three have a filter to build.
    let (built, unbuilt) = site.databases.split_at(3);
    for database in built {
        let repair = site.inboxd(&["repair", "--database", database.name()]);
        repair.run().await.success();
    }
    for database in unbuilt {
        database.execute(GATES).await;
    }
    site.close_gate(FILTER_BUILD).await;

    let mut run = site.inboxd(&["run"]).start();
    let three_builds_and_one_wait = "
        select from pg_stat_activity where application_name = 'inboxd'
        having count(*) = 4 and count(*) filter (where wait_event = 'PgSleep') = 3
          and count(*) filter (where query ~ 'oldest_needed') = 1";
    site.admin.wait_for(three_builds_and_one_wait).await;
    site.open_gate(FILTER_BUILD).await;
    run.signal("TERM");
    run.ended().await;

    let no_wait = site.inboxd(&["run"]);
    let no_wait = no_wait.env("INBOXD_SCHEDULE__MAX_POSTPONEMENT", "0s");
    let steps = no_wait.run().await.success().stdout;
    assert!(!steps.contains("postponed"), "{steps}");
    let one_filter =
        "select from pg_class where relname ~ '^inbox_filter_[0-9]+$' having count(*) = 1";
    site.wait_in_each_database(one_filter).await;
}

/// `DATABASES=30` runs it at full size, with `max_connections = 100`.
#[tokio::test]
#[ignore = "slow"]
async fn two_replicas_never_take_the_connections_of_the_application() {
    let count = std::env::var("DATABASES").map_or(10, |count| count.parse().unwrap());
    let site = Site::new(count, 2 * count + 40).await;
    let application = site.admin.as_role("app");
    let mut pool = Vec::new();
    for _ in 1..20 {
        pool.push(application.connect().await);
    }
    let stop = CancellationToken::new();
    let twentieth = tokio::spawn(reconnect_until(application, stop.clone()));

    let mut first = site.inboxd(&["serve"]).start();
    let second = site.inboxd(&["serve"]).start();
    site.wait_for_runs(&first).await;
    site.wait_for_runs(&second).await;

    site.server.clock.step(TimeDelta::days(1));
    site.wait_for_runs(&first).await;

    // A replica is replaced at midnight.
    site.server.clock.step(TimeDelta::days(1));
    first.signal("TERM");
    assert!(first.ended().await.success());
    let third = site.inboxd(&["serve"]).start();
    site.wait_for_runs(&third).await;
    site.wait_for_runs(&second).await;

    stop.cancel();
    let most = twentieth.await.unwrap();
    println!("inboxd had at most {most} connections to {count} databases");
    let log = site.server.log();
    for refusal in ["too many clients", "remaining connection slots"] {
        assert!(!log.contains(refusal), "{log}");
    }
}

/// Connects again and again. Returns the most connections that it has seen inboxd have.
async fn reconnect_until(application: Database, stop: CancellationToken) -> i64 {
    let count = "select count(*) from pg_stat_activity, pg_sleep(0.05)
                 where application_name = 'inboxd'";
    let mut most = 0;
    while !stop.is_cancelled() {
        let connection = application.options.connect().await;
        let mut connection = connection.expect("the application is not refused");
        let now = sqlx::query_scalar(count).fetch_one(&mut connection).await;
        most = most.max(now.unwrap());
        connection.close().await.unwrap();
    }
    most
}

#[tokio::test]
async fn a_server_that_is_short_of_connections_is_reported_until_it_has_room_again() {
    // The role `app` may use 27 connections.
    let scenario = Scenario::on(Server::start(&[("max_connections", "30")])).await;
    scenario.ok(&["init"]).await;
    let service = scenario.serve().await;
    let mut pool = Vec::new();
    for _ in 0..22 {
        pool.push(scenario.admin.connect().await);
    }

    let status = service.wait_for_status("warning").await;
    let problem = &status["problems"][0];
    assert_eq!(problem["title"], "The server is short of connections");
    assert!(problem["detail"].to_string().contains("of 27"), "{problem}");
    scenario.wait_for("select from inboxd.problems").await;

    pool.truncate(17);
    scenario
        .wait_for("select from pg_stat_activity where usename = 'postgres' having count(*) < 21")
        .await;
    let now = scenario.server.clock.now();
    let status = service.status_after("/observed_at", now).await;
    assert_eq!(status["status"], "warning", "a little room is not enough");

    pool.clear();
    service.wait_for_status("healthy").await;
}
