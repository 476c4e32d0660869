//! A standby with feedback, and the queries that run on it.

use std::process::Stdio;

use sqlx::PgConnection;
use tokio::process::{Child, Command};

use super::{Database, Server, postgres::programs, scenario::attempt_on};

/// Finds the session of inboxd that waits for the standbys.
pub(crate) const WAITING: &str =
    "select from pg_stat_activity where usename = 'app' and query ~ 'oldest_needed'";

pub(crate) struct Standby {
    database: Database,
    server: Server,
}

impl Standby {
    /// Starts a standby with feedback. It cancels a query as soon as replay has to wait for it.
    pub(crate) async fn of(primary: &Server, admin: &Database, slot: Option<&str>) -> Self {
        for setting in [
            "hot_standby_feedback = on",
            "wal_receiver_status_interval = 1",
            "max_standby_streaming_delay = 0",
            // Vacuum can cancel queries too, and is not the subject.
            "autovacuum = off",
            // The clock of the primary jumps by days.
            "wal_sender_timeout = 0",
            "wal_receiver_timeout = 0",
        ] {
            let alter = format!("alter system set {setting}");
            admin.execute(&alter).await;
        }
        if let Some(slot) = slot {
            let create = format!("select pg_create_physical_replication_slot('{slot}')");
            admin.execute(&create).await;
            let alter = format!("alter system set primary_slot_name = {slot}");
            admin.execute(&alter).await;
        }
        admin.execute("select pg_reload_conf()").await;

        let server = primary.standby();
        let feedback = "select from pg_stat_replication where backend_xmin is not null
            union all select from pg_replication_slots where xmin is not null";
        admin.wait_for(feedback).await;
        Self {
            database: Database::on_port(server.port, "postgres"),
            server,
        }
    }

    /// Starts a dump, which stays open until its output is read.
    pub(crate) async fn dump(&self) -> Child {
        let dump = Command::new(programs().join("pg_dump"))
            .arg(&self.database.url)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let copying = "select from pg_stat_activity
            where application_name = 'pg_dump' and query ~ '^COPY'";
        self.database.wait_for(copying).await;
        dump
    }

    /// Starts a transaction with a snapshot, which has run this query. It ends with its connection.
    pub(crate) async fn open_report(&self, query: &str) -> PgConnection {
        let mut session = self.database.connect().await;
        let report = format!("begin isolation level repeatable read; {query}");
        attempt_on(&mut session, &report).await.unwrap();
        session
    }

    /// Waits until all that the primary has done so far is replayed.
    pub(crate) async fn catch_up(&self, admin: &Database) {
        let position = "select pg_current_wal_insert_lsn()::text from pg_current_xact_id()";
        let position: String = admin.value(position).await;
        let replayed = format!("select where pg_last_wal_replay_lsn() >= '{position}'");
        self.database.wait_for(&replayed).await;
    }

    pub(crate) fn has_cancelled_a_query(&self) -> bool {
        self.server.log().contains("conflict with recovery")
    }
}
