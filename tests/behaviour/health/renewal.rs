//! The health check renews its connection every ten minutes, and so follows an address that leads
//! to another server. It keeps the old connection if it gets no new one that accepts writes.

use chrono::{DateTime, TimeDelta, Utc};
use serde_json::Value;

use super::{
    alarms::step_between_checks,
    webhook::{BREAK, CURE, Receiver, wait_until_stored},
};
use crate::support::{Database, Proxy, Service, eventually, scenario::Scenario};

const DAILY: &str = "schedule.cron = '0 3 * * *'";
const DEFAULT_SCHEDULE: &str = "";
const READ_ONLY: &str = "alter database postgres set default_transaction_read_only = on";
const ELEVEN_MINUTES: TimeDelta = TimeDelta::minutes(11);

/// A server with an inbox, and a proxy that stands for its address.
struct Site {
    first: Scenario,
    proxy: Proxy,
}

impl Site {
    async fn new() -> Self {
        let first = Scenario::inbox().await;
        let proxy = Proxy::start(first.server.port).await;
        Self { first, proxy }
    }

    /// Starts a second server with the data of the first.
    fn copy(&self) -> Scenario {
        let first = &self.first.server;
        first.stop();
        let server = first.copy();
        first.resume();
        server.clock.set(first.clock.now());
        let admin = Database::on_port(server.port, "postgres");
        Scenario {
            app: admin.as_role("app"),
            admin,
            server,
        }
    }

    /// Starts a service, and waits for the end of its first run.
    async fn start(&self, config: &str) -> Service {
        let started = self.first.server.clock.now();
        let database = Database::on_port(self.proxy.port, "postgres").as_role("app");
        let program = self.first.inboxd(&["serve"]).config(config);
        let service = program.env("DATABASE_URL", database.url).start();
        service.status_after("/last_run/started_at", started).await;
        service
    }

    /// Starts a service that checks often, and waits until it has renewed its first connection.
    async fn serve(&self, schedule: &str) -> Service {
        let config = format!("observer.interval = '300ms'\n{schedule}");
        let service = self.start(&config).await;
        assert_eq!(self.after_checks(&service).await["status"], "healthy");
        service
    }

    /// The status after several more health checks, and so after any renewal that is due.
    async fn after_checks(&self, service: &Service) -> Value {
        let mut status = Value::Null;
        for _ in 0..3 {
            let now = self.first.server.clock.now();
            status = service.status_after("/observed_at", now).await;
        }
        status
    }

    /// Sends new connections to the second server, and lets eleven minutes pass.
    async fn switch_to(&self, second: &Scenario, service: &Service) {
        self.proxy.redirect(second.server.port);
        second.server.clock.step(ELEVEN_MINUTES);
        step_between_checks(&self.first, service, ELEVEN_MINUTES).await;
    }

    /// Steps the clock, and returns whether the service then opens a connection. Asserts that it
    /// does not keep opening them.
    async fn connects_after(&self, service: &Service, step: TimeDelta) -> bool {
        let before = self.settled_connections(service).await;
        step_between_checks(&self.first, service, step).await;
        // After a step back, the time of the last check lies in the future.
        eventually("a check after the step", async || {
            let status = service.status().await?;
            let observed_at: DateTime<Utc> = status["observed_at"].as_str()?.parse().ok()?;
            (observed_at <= self.first.server.clock.now()).then_some(())
        })
        .await;
        self.settled_connections(service).await > before
    }

    /// Waits until several checks in a row open no connection, and returns the number so far.
    async fn settled_connections(&self, service: &Service) -> u64 {
        eventually("checks without a new connection", async || {
            let before = self.proxy.connections();
            self.after_checks(service).await;
            (self.proxy.connections() == before).then_some(before)
        })
        .await
    }

    /// Asserts that a run is refused, and that the status is only a warning with this cause.
    async fn assert_only_runs_fail(&self, service: &Service, cause: &str) {
        self.after_checks(service).await;
        assert!(!service.send("POST", "/v1/runs").await.status().is_success());
        let status = self.after_checks(service).await;
        assert_eq!(status["status"], "warning", "{status}");
        let problem = &status["problems"][0];
        assert_eq!(problem["title"], "Maintenance runs cannot start");
        assert!(problem["detail"].to_string().contains(cause), "{problem}");
    }
}

#[tokio::test]
async fn the_status_is_that_of_the_server_to_which_the_address_leads_now() {
    let site = Site::new().await;
    let second = site.copy();
    second.app.execute("truncate inbox").await;
    let service = site.serve(DEFAULT_SCHEDULE).await;

    site.switch_to(&second, &service).await;
    let status = service.wait_for_status("failing").await;
    assert_eq!(status["problems"][0]["kind"], "lost_partition");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_health_check_follows_its_address_without_a_scheduled_run() {
    let (site, second) = (Site::new().await, Scenario::empty().await);
    second.ok(&["init", "--inbox=other"]).await;
    let service = site.serve(DAILY).await;

    site.switch_to(&second, &service).await;
    eventually("the inbox of the second server", async || {
        (service.status().await?["inboxes"][0]["name"] == "public.other").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_connection_is_renewed_once_in_ten_minutes_even_if_the_clock_is_set_back() {
    let site = Site::new().await;
    let service = site.serve(DAILY).await;

    for (minutes, is_due) in [(4, false), (7, true), (-11, true)] {
        let step = TimeDelta::minutes(minutes);
        assert_eq!(site.connects_after(&service, step).await, is_due, "{step}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_health_check_stays_with_a_primary_if_its_address_leads_to_a_read_only_server() {
    let site = Site::new().await;
    let second = site.copy();
    second.admin.execute(READ_ONLY).await;
    let service = site.serve(DAILY).await;

    site.switch_to(&second, &service).await;
    site.assert_only_runs_fail(&service, "read-only").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_health_check_keeps_the_only_connection_that_its_role_may_have() {
    let site = Site::new().await;
    let service = site.serve(DAILY).await;
    let limit = "alter role app connection limit 1";
    site.first.admin.execute(limit).await;

    assert!(site.connects_after(&service, ELEVEN_MINUTES).await);
    site.assert_only_runs_fail(&service, "too many connections")
        .await;

    let problem = &site.after_checks(&service).await["problems"][0];
    let condition = "Unless the connection limit is meant to keep consumers off this server";
    assert!(
        problem["remedy"].to_string().contains(condition),
        "{problem}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_database_that_is_read_only_for_a_while_is_named_and_turns_healthy_again() {
    let site = Site::new().await;
    let service = site.serve(DEFAULT_SCHEDULE).await;
    let elsewhere = Database::on_port(site.first.server.port, "template1");

    elsewhere.execute(READ_ONLY).await;
    // The health check still has its old connection, which accepts writes.
    let status = service.wait_for_status("failing").await;
    assert_eq!(status["problems"][0]["kind"], "setting", "{status}");
    step_between_checks(&site.first, &service, ELEVEN_MINUTES).await;
    let status = site.after_checks(&service).await;
    assert_eq!(status["problems"][0]["kind"], "setting", "{status}");
    assert_eq!(service.send("GET", "/healthz").await.status(), 503);

    elsewhere.execute("alter database postgres reset all").await;
    step_between_checks(&site.first, &service, ELEVEN_MINUTES).await;
    service.wait_for_status("healthy").await;
}

/// Makes each service check its health, and renew its connection if that is due.
async fn check(services: &[Service]) {
    // Without a pause, this request changes nothing. Its response waits for a new health check.
    for service in services.iter().cycle().take(3 * services.len()) {
        let response = service.send("DELETE", "/v1/pause").await;
        assert_eq!(response.status(), 404);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn two_instances_post_each_change_once_across_renewals_and_a_switch_of_servers() {
    let (site, mut receiver) = (Site::new().await, Receiver::start().await);
    // The test asks for each check, so that it does not step the clock during one.
    let config = format!("{DAILY}\n{}", receiver.config_with_interval("60s"));
    let earlier = site.start(&config).await;
    receiver.expect("healthy", &[]).await;
    wait_until_stored(&site.first, "healthy").await;
    drop(earlier);
    let second = site.copy();
    let services = [site.start(&config).await, site.start(&config).await];

    for current in [&site.first, &second] {
        for (change, status) in [(BREAK, "failing"), (CURE, "healthy")] {
            check(&services).await;
            let connections = site.proxy.connections();
            site.proxy.redirect(current.server.port);
            for scenario in [&site.first, &second] {
                scenario.server.clock.step(ELEVEN_MINUTES);
            }
            check(&services).await;
            let (requests, renewals) = (6, 2);
            assert!(site.proxy.connections() >= connections + requests + renewals);

            current.app.execute(change).await;
            check(&services).await;
            receiver.expect(status, &services).await;
            wait_until_stored(current, status).await;
        }
    }

    // A repeated post would come before this one.
    second.app.execute(BREAK).await;
    check(&services).await;
    receiver.expect("failing", &services).await;
}
