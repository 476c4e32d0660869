//! Many databases for one service.

use std::{collections::BTreeSet, time::Duration};

use chrono::{TimeDelta, TimeZone, Utc};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{Database, Program, Proxy, Server, Service, inboxd};

/// Databases that take turns on three servers. The last server is behind a proxy.
pub(crate) struct Shards {
    pub(crate) servers: [Server; 3],
    pub(crate) proxy: Proxy,
    pub(crate) databases: Vec<Database>,
}

pub(crate) fn name(number: usize) -> String {
    format!("shard_{number:03}")
}

impl Shards {
    pub(crate) async fn new(count: usize) -> Self {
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

    pub(crate) fn set_day(&self, day_number: i64) {
        let noon =
            Utc.with_ymd_and_hms(2027, 3, 1, 12, 0, 0).unwrap() + TimeDelta::days(day_number);
        self.servers
            .iter()
            .for_each(|server| server.clock.set(noon));
    }

    /// The first URL is in a variable, the second in a file, and the others in the configuration.
    pub(crate) fn inboxd(&self, arguments: &[&str], more_settings: &str) -> Program {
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
    pub(crate) async fn wait_for(&self, service: &Service, failing: &BTreeSet<String>) -> Value {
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
