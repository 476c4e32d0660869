//! A coordinator and its workers, whose clocks are stepped together, and the documented inbox.

use std::{ops::Deref, path::PathBuf};

use chrono::TimeDelta;
use serde_json::Value;
use tokio::sync::OnceCell;
use uuid::Uuid;

use crate::support::{
    Database, Server,
    scenario::{Scenario, attempt},
};

/// The partition of the day on which each cluster starts.
pub(crate) const FIRST_PARTITION: &str = "tenant_inbox_2027_03_01";

/// Enough tenants to have rows on every worker.
pub(crate) const TENANTS: u64 = 12;

const SETTINGS: [(&str, &str); 6] = [
    ("shared_preload_libraries", "citus"),
    ("citus.node_conninfo", "sslmode=disable"),
    ("citus.shard_count", "4"),
    // A rebalance uses logical replication, whose timeouts would fire when the clock is stepped.
    ("wal_level", "logical"),
    ("wal_sender_timeout", "0"),
    ("wal_receiver_timeout", "0"),
];

/// Dereferences to the scenario of its coordinator.
pub(crate) struct Cluster {
    coordinator: Scenario,
    pub(crate) workers: Vec<Server>,
}

impl Deref for Cluster {
    type Target = Scenario;

    fn deref(&self) -> &Scenario {
        &self.coordinator
    }
}

impl Cluster {
    /// A coordinator and two workers, without tables.
    pub(crate) async fn empty() -> Self {
        let coordinator = Scenario::on(start_node().await).await;
        let port = coordinator.server.port;
        let register = format!("select citus_set_coordinator_host('127.0.0.1', {port})");
        coordinator.admin.execute(&register).await;

        let mut cluster = Self {
            coordinator,
            workers: Vec::new(),
        };
        cluster.add_worker().await;
        cluster.add_worker().await;
        cluster
    }

    /// A cluster with the inbox `tenant_inbox`, created exactly as docs/scaling.md says.
    pub(crate) async fn with_inbox() -> Self {
        let cluster = Self::empty().await;
        cluster.app.execute(documented("```sql\n", "```")).await;

        let mut arguments = vec!["adopt", "--yes"];
        arguments.extend(documented("`inboxd adopt ", "`").split(' '));
        let adopt = cluster.inboxd(&arguments).without_test_defaults();
        adopt.run().await.success();
        cluster
    }

    /// Lets days pass until the next run has one partition to create and the first one to remove.
    /// It also shortens the policy, so that few partitions are needed.
    pub(crate) async fn make_first_partition_due(&self) {
        self.ok(&["policy", "--retention=1d", "--removal-delay=0s"])
            .await;
        self.live_days(1).await;
        self.skip_days(1);
    }

    pub(crate) async fn add_worker(&mut self) {
        let worker = start_node().await;
        worker.clock.set(self.server.clock.now());
        let add = format!("select citus_add_node('127.0.0.1', {})", worker.port);
        // A session of the pool may still be connected to a worker that has crashed since.
        attempt(&self.admin, &add).await.unwrap();
        self.workers.push(worker);
    }

    /// Lets days pass on all nodes, without a run.
    pub(crate) fn skip_days(&self, days: i64) {
        for node in self.workers.iter().chain([&self.server]) {
            node.clock.step(TimeDelta::days(days));
        }
    }

    /// Lets days pass, with one run on each. No step may fail.
    pub(crate) async fn live_days(&self, days: i64) {
        for _ in 0..days {
            self.skip_days(1);
            assert_eq!(self.run().await.failures(), [""; 0]);
        }
    }

    /// A new UUIDv7 with the cluster's time.
    pub(crate) fn new_id(&self) -> Uuid {
        let milliseconds = self.server.clock.now().timestamp_millis().unsigned_abs();
        uuid::Builder::from_unix_timestamp_millis(milliseconds, &rand::random()).into_uuid()
    }

    /// Delivers a message to each tenant. Returns how many were new, or the SQLSTATE.
    pub(crate) async fn deliver_to_all(&self, id: Uuid) -> Result<u64, String> {
        let inserts: Vec<String> = (0..TENANTS).map(|tenant| insert(tenant, id)).collect();
        attempt(&self.app, &inserts.join(";")).await
    }

    /// The output of `inboxd status --json`, whatever the health status is.
    pub(crate) async fn status(&self) -> Value {
        self.inboxd(&["status", "--json"]).run().await.json()
    }
}

/// A consumer's insert into `tenant_inbox`.
pub(crate) fn insert(tenant: u64, id: Uuid) -> String {
    format!(
        "insert into tenant_inbox (tenant_id, message_id) values ({tenant}, '{id}')
         on conflict do nothing"
    )
}

/// The first text between these two marks in the Citus section of docs/scaling.md.
pub(crate) fn documented(start: &str, end: &str) -> &'static str {
    let page = include_str!("../../docs/scaling.md");
    let (_, section) = page.split_once("\n## Citus\n").unwrap();
    let (_, rest) = section.split_once(start).expect(start);
    rest.split_once(end).unwrap().0
}

/// Starts a server that has the extension, and belongs to no cluster yet.
async fn start_node() -> Server {
    // A copy takes a fraction of the time of `initdb` and `create extension`.
    static TEMPLATE: OnceCell<Server> = OnceCell::const_new();
    let template = TEMPLATE.get_or_init(async || {
        let server = Server::start_from(programs(), &SETTINGS);
        let database = Database::on_port(server.port, "postgres");
        database.execute("create extension citus").await;
        server.stop();
        server
    });
    let node = template.await.copy();

    // Citus recognizes a node by this id, which the copy shares with all others.
    let new_id = "update pg_dist_node_metadata
                  set metadata = metadata || jsonb_build_object('server_id', gen_random_uuid())";
    Database::on_port(node.port, "postgres")
        .execute(new_id)
        .await;
    node
}

fn programs() -> PathBuf {
    let folder = std::env::var_os("INBOXD_TEST_CITUS_BINDIR").expect(
        "INBOXD_TEST_CITUS_BINDIR is not set: set it to the bin folder of a PostgreSQL \
         installation that has the Citus extension",
    );
    folder.into()
}
