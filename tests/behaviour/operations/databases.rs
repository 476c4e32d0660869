//! One service, and one command, for many databases.

use std::{collections::BTreeSet, time::Duration};

use chrono::{TimeDelta, TimeZone, Utc};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{
    interfaces::{http::run_schemathesis, page::run_browser},
    support::{
        Database, Program, Proxy, Server, Service, inboxd,
        scenario::{attempt, insert},
    },
};

/// Databases that take turns on three servers. The last server is behind a proxy.
struct Shards {
    servers: [Server; 3],
    proxy: Proxy,
    databases: Vec<Database>,
}

fn name(number: usize) -> String {
    format!("shard_{number:03}")
}

impl Shards {
    async fn new(count: usize) -> Self {
        let servers = [(); 3].map(|()| Server::start(&[]));
        let mut shards = Self {
            proxy: Proxy::start(servers[2].port).await,
            databases: Vec::new(),
            servers,
        };
        shards.set_day(0);
        for server in shards.servers.iter().cycle().take(count) {
            shards.databases.push(server.database().await);
        }
        shards
    }

    fn set_day(&self, day: i64) {
        let noon = Utc.with_ymd_and_hms(2027, 3, 1, 12, 0, 0).unwrap() + TimeDelta::days(day);
        self.servers
            .iter()
            .for_each(|server| server.clock.set(noon));
    }

    /// The first URL is in a variable, the second in a file, and the others in the configuration.
    fn inboxd(&self, arguments: &[&str], more_settings: &str) -> Program {
        let file = self.servers[0].folder.join("url");
        std::fs::write(&file, format!("{}\n", self.databases[1].url)).unwrap();
        let port = |port| format!(":{port}/");
        let mut config = format!("{more_settings}\n");
        for (number, database) in self.databases.iter().enumerate() {
            let url = database
                .url
                .replace(&port(self.servers[2].port), &port(self.proxy.port));
            let source = match number {
                0 => "variable = 'DATABASE_URL'".into(),
                1 => format!("file = {file:?}"),
                _ => format!("url = '{url}'"),
            };
            config += &format!("[databases.{}]\n{source}\n", name(number));
        }
        inboxd(&self.databases[0], arguments)
            .config(&config)
            .clock(&self.servers[0].clock)
    }

    /// Waits until exactly `failing` are failing, and all others are healthy and have today's work
    /// done. The limit of the wait begins again with each database that gets there.
    async fn wait_for(&self, service: &Service, failing: &BTreeSet<String>) -> Value {
        let today = self.servers[0].clock.now().date_naive().to_string();
        let is_right = |name: &String, one: &Value| match failing.contains(name) {
            true => one["status"] == "failing",
            false => {
                one["status"] == "healthy"
                    && one["last_run"]["started_at"].as_str() > Some(&today)
                    && one["inboxes"][0]["runway_seconds"].as_i64() > Some(7 * 86_400)
            }
        };
        let (mut fewest, mut progress_at) = (usize::MAX, Instant::now());
        loop {
            let status = service.status().await.unwrap_or_default();
            let names = (0..self.databases.len()).map(name);
            let wrong = Vec::from_iter(names.filter(|it| !is_right(it, &status["databases"][it])));
            let Some(first) = wrong.first() else {
                return status;
            };
            if wrong.len() < fewest {
                (fewest, progress_at) = (wrong.len(), Instant::now());
            }
            let problems = &status["databases"][first]["problems"];
            assert!(
                progress_at.elapsed().as_secs() < 120,
                "{today}: {wrong:?}: {problems}"
            );
            sleep(Duration::from_millis(10 * self.databases.len() as u64)).await;
        }
    }
}

/// `DATABASES=100` runs it at full size.
#[tokio::test]
async fn a_stopped_server_a_silent_one_and_a_dropped_database_delay_no_other() {
    let count = std::env::var("DATABASES").map_or(7, |count| count.parse().unwrap());
    let shards = Shards::new(count).await;
    let service = shards.inboxd(&["serve", "--init"], "").start();
    let mut failing = BTreeSet::new();
    for day in 0..=20 {
        if day == 3 {
            shards.servers[1].stop();
            shards.proxy.mute();
            let drop = format!("drop database {} (force)", shards.databases[3].name());
            Database::on_port(shards.servers[0].port, "postgres")
                .execute(&drop)
                .await;
            failing.extend((0..count).filter(|n| n % 3 > 0 || *n == 3).map(name));
        }
        shards.set_day(day);
        shards.wait_for(&service, &failing).await;
        for (number, database) in shards.databases.iter().enumerate() {
            if !failing.contains(&name(number)) {
                let both = format!("{}; {}", insert(day.max(1) as u32 - 1), insert(day as u32));
                assert_eq!(
                    attempt(database, &both).await,
                    Ok(1),
                    "{number} on day {day}"
                );
            }
        }
    }
    let days = "select count(*) from pg_inherits where inhparent = 'inbox'::regclass";
    assert!(
        shards.databases[6].value::<i64>(days).await <= 18,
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
    shards.wait_for(&service, &[name(3)].into()).await;
}

#[tokio::test]
async fn a_command_covers_all_databases_or_asks_for_one() {
    let shards = Shards::new(3).await;
    let settings = "[[databases.shard_002.inbox]]\ntable = 'orders'";
    let run = async |arguments: &[&str]| shards.inboxd(arguments, settings).run().await;
    run(&["init"]).await.success();
    let all = run(&["status", "--json"]).await.success().json()["databases"].take();
    let inbox = |number| all[name(number)]["inboxes"][0]["name"].clone();
    assert_eq!(
        [0, 1, 2].map(inbox),
        ["public.inbox", "public.inbox", "public.orders"]
    );

    run(&["pause", "--for=9d"])
        .await
        .fails(1, "--database with one of shard_000, shard_001");
    run(&["plan", "--database=other"])
        .await
        .fails(1, "there is no database other");
    run(&["pause", "--for=9d", "--database=shard_002"])
        .await
        .success();
    shards.servers[1].stop();
    shards.set_day(1);
    let output = run(&["run"]).await;
    assert_eq!(output.code, Some(1));
    assert!(
        output.stdout.starts_with("== shard_001 ==\nERROR connect"),
        "{output:?}"
    );
    assert!(
        output
            .stdout
            .contains("create inboxd_partitions.inbox_2027_03_09")
    );
    let output = run(&["status"]).await;
    assert_eq!(output.code, Some(2));
    for text in [
        "Run `inboxd --database shard_002 resume`",
        "Problems in 2 of 3 databases: shard_001, shard_002",
    ] {
        assert!(output.stdout.contains(text), "{output:?}");
    }

    let config = "databases.other.url = 'postgres://elsewhere'";
    let both = inboxd(&shards.databases[0], &["run"])
        .config(config)
        .run()
        .await;
    both.fails(1, "DATABASE_URL and [databases] are both set");
}

#[tokio::test]
async fn the_service_starts_without_a_database_and_its_api_and_webhook_name_it() {
    let shards = Shards::new(2).await;
    let mut receiver = crate::health::webhook::Receiver::start().await;
    shards.servers[1].stop();
    let program = shards.inboxd(&["serve", "--init"], &receiver.config);
    let service = program.start();
    let message = receiver.expect("failing", &[]).await;
    assert_eq!(message["database"], "shard_001");
    assert!(
        message["text"]
            .as_str()
            .unwrap()
            .starts_with("inboxd, shard_001 (")
    );
    shards.wait_for(&service, &[name(1)].into()).await;

    shards.servers[1].resume();
    shards.wait_for(&service, &BTreeSet::new()).await;
    let started = service.send("POST", "/databases/shard_001/v1/runs").await;
    let location = started.headers()["location"].to_str().unwrap();
    assert!(location.starts_with("/databases/shard_001/v1/runs/"));
    assert_eq!(service.send("GET", location).await.status(), 200);
    let page = service.send("GET", "/databases/shard_001").await;
    assert_eq!(page.url().path(), "/databases/shard_001/");
    for path in ["/v1/runs", "/databases/other/v1/runs"] {
        assert_eq!(service.send("POST", path).await.status(), 404);
    }
    run_schemathesis(&service, "2027-03-01").await;
}

#[tokio::test]
async fn each_database_needs_a_token() {
    let shards = Shards::new(2).await;
    let token = "0123456789abcdef";
    let program = shards.inboxd(&["serve", "--init"], "");
    let service = program.env("INBOXD_READ_TOKEN", token).start();
    let is_up = async || service.request("GET", "/livez").send().await.ok();
    crate::support::eventually("the service answers", is_up).await;
    for path in [
        "/",
        "/v1/status",
        "/databases/shard_001/",
        "/databases/shard_001/v1/status",
    ] {
        assert_eq!(service.send("GET", path).await.status(), 401, "{path}");
        let allowed = service.request("GET", path).bearer_auth(token).send().await;
        assert_eq!(allowed.unwrap().status(), 200, "{path}");
    }
}
