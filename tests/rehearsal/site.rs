//! The site: a primary and a hot standby, consumers behind pgbouncer, replicas of the service, and
//! the people who watch them. All parts are real, except the clock, which skips idle hours.

use std::{ops::Range, path::PathBuf, sync::Arc, time::Instant};

use chrono::{DateTime, TimeDelta, TimeZone, Timelike, Utc};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    consumers::Consumers,
    dump::Dump,
    messages::Messages,
    pooler::Pooler,
    replica::{CHECK_INTERVAL, Replica, TOKEN, arguments_of_the_image},
    support::{Clock, Database, Program, Server, eventually, inboxd},
    webhook::Webhook,
};

const SERVER_SETTINGS: [(&str, &str); 6] = [
    ("hot_standby_feedback", "on"),
    ("wal_receiver_status_interval", "1"),
    ("wal_keep_size", "256MB"),
    // A step of the clock would end the connection between the two servers.
    ("wal_sender_timeout", "0"),
    ("wal_receiver_timeout", "0"),
    // A vacuum that truncates any table cancels a dump on the standby, with or without inboxd.
    ("autovacuum", "off"),
];

/// Only the administrator needs no password.
const AUTHENTICATION: &str = "host all,replication postgres 127.0.0.1/32 trust
host all all 127.0.0.1/32 scram-sha-256
";

/// The application before inboxd. The role `shop` owns it, and the consumers log in as `orders`.
const APPLICATION: &str = "
    create role orders login password 'orders-password';
    grant inbox_consumer to orders;
    grant shop to inboxd;

    set role shop;
    create table processed_events (
        event_id text primary key, processed_at timestamptz not null default now());
    grant select, insert on processed_events to inbox_consumer;

    create table work (event_id text not null);
    create table account as select 0 as balance;
    grant select, insert, update on work, account to orders;

    create schema accounting;
    create table accounting.ledger as select md5(entry::text) from generate_series(1, 5000) entry;
    reset role";

/// Twice a day, so that each step of the clock reaches one run, and skips none. With the default,
/// every step would leave the service with hours of overdue runs.
const SCHEDULE: &str = "1 0,12 * * *";

/// The number of days that have a partition in advance, by default.
const DAYS_AHEAD: i64 = 7;

pub(crate) struct Site {
    pub(crate) replicas: Vec<Replica>,
    pub(crate) consumers: Consumers,
    pub(crate) webhook: Webhook,
    pub(crate) primary: Server,
    standby: Server,
    /// The database on the primary, for its administrator.
    admin: Database,
    pooler: Pooler,
    messages: Arc<Messages>,
    /// The clock of the hosts on which inboxd runs.
    clock: Clock,
    last_step: DateTime<Utc>,
    /// The times in which alarms were right.
    troubles: Vec<Range<DateTime<Utc>>>,
    opened: Instant,
    folder: TempDir,
}

/// A time in which consumers may fail and alarms are right, until [`Site::end_trouble`].
pub(crate) struct Trouble {
    since: DateTime<Utc>,
}

impl Site {
    pub(crate) async fn open() -> Self {
        let opened = Instant::now();
        let noon = Utc.with_ymd_and_hms(2027, 3, 1, 12, 1, 0).unwrap();
        let primary = start_primary(noon).await;
        let admin = Database::on_port(primary.port, "shop");
        admin.execute(include_str!("../../deploy/roles.sql")).await;
        admin.execute(APPLICATION).await;
        let messages = Arc::new(Messages::with_history(&admin).await);

        let pooler = Pooler::start(&primary);
        let folder = tempfile::tempdir().unwrap();
        let clock = Clock::create(folder.path(), "clock");
        clock.set(primary.clock.now());
        let site = Self {
            replicas: Vec::new(),
            consumers: Consumers::start(pooler.options(), Arc::clone(&messages)).await,
            webhook: Webhook::start().await,
            standby: primary.standby(),
            primary,
            admin,
            pooler,
            messages,
            clock,
            last_step: noon,
            troubles: Vec::new(),
            opened,
            folder,
        };
        site.set_password("the-first-password").await;
        site.wait_for_the_standby().await;
        site.consumers.wait_for_progress().await;
        site
    }

    /// Ends the story. Each message was processed once, and none was set aside.
    pub(crate) async fn close(mut self) {
        self.consumers.wait_for_progress().await;
        self.consumers.stop().await;
        let count = self
            .messages
            .wait_until_all_are_processed(&self.admin)
            .await;
        self.assert_all_is_well().await;
        assert_eq!(self.consumers.billing().dead_letters().await, 0);
        self.tell(&format!("Each of {count} messages was processed once"));
    }

    /// Prints a line of the story, with the real time and the site's.
    pub(crate) fn tell(&self, text: &str) {
        let seconds = self.opened.elapsed().as_secs();
        let time = self.clock.now().format("%a %e %b %H:%M");
        println!("{seconds:>4} s  {time}  {text}");
    }

    // ---- The databases

    pub(crate) fn admin(&self) -> &Database {
        &self.admin
    }

    pub(crate) async fn has_table(&self, name: &str) -> bool {
        let query = format!("select to_regclass('{name}') is not null");
        self.admin.value(&query).await
    }

    pub(crate) async fn definition_of_the_table(&self) -> String {
        self.admin.schema(&["--table=processed_events"]).await
    }

    /// Starts the backup on the standby. No run is in progress then, because a dump that starts in
    /// the last moment before a removal can still be cancelled.
    pub(crate) async fn start_dump(&self) -> Dump {
        self.wait_for_the_end_of_runs().await;
        self.wait_for_replay().await;
        Dump::start(&Database::on_port(self.standby.port, "shop")).await
    }

    /// Waits until the standby has replayed all that the primary has done so far. If a dump is in
    /// the way of that, the standby cancels the dump after 30 seconds.
    pub(crate) async fn wait_for_replay(&self) {
        let position: String = self.admin.value("select pg_current_wal_lsn()::text").await;
        let has_replayed = format!("select where pg_last_wal_replay_lsn() >= '{position}'");
        let standby = Database::on_port(self.standby.port, "shop");
        standby.wait_for(&has_replayed).await;
    }

    /// The old primary, which must have stopped, then returns as the standby.
    pub(crate) async fn promote_the_standby(&mut self) {
        self.standby.promote();
        std::mem::swap(&mut self.primary, &mut self.standby);
        self.admin = Database::on_port(self.primary.port, "shop");
        self.pooler.point_to(&self.primary);

        self.standby.follow(&self.primary);
        self.wait_for_the_standby().await;
    }

    async fn wait_for_the_standby(&self) {
        let has_feedback = "select from pg_stat_replication where backend_xmin is not null";
        self.admin.wait_for(has_feedback).await;
    }

    // ---- inboxd

    /// Changes the password of the role `inboxd`, and replaces the file with the service's URL.
    pub(crate) async fn set_password(&self, password: &str) {
        let change = format!("alter role inboxd password '{password}'");
        self.admin.execute(&change).await;

        let url = format!(
            "postgres://inboxd:{password}@127.0.0.1:{},127.0.0.1:{}/shop?sslmode=disable",
            self.primary.port, self.standby.port
        );
        let unfinished = self.folder.path().join("unfinished");
        std::fs::write(&unfinished, url).unwrap();
        std::fs::rename(unfinished, self.secret_file()).unwrap();
    }

    /// Runs a command of an operator, which must succeed. The watch of an adoption is shortened.
    pub(crate) async fn run(&self, command: &str) {
        let arguments: Vec<&str> = command.split_whitespace().skip(1).collect();
        let url = std::fs::read_to_string(self.secret_file()).unwrap();
        let program = self.inboxd(&arguments).env("DATABASE_URL", url);
        program.env("INBOXD_WATCH", "4s").run().await.success();
    }

    pub(crate) async fn start_replicas(&mut self) {
        self.start_replica().await;
        self.start_replica().await;
    }

    pub(crate) async fn start_replica(&mut self) {
        let config = format!(
            "databases.shop.file = {:?}
             schedule.cron = {SCHEDULE:?}
             observer.interval = '{CHECK_INTERVAL:?}'
             webhook.url = {:?}",
            self.secret_file(),
            self.webhook.url
        );
        let program = self
            .inboxd(&arguments_of_the_image())
            .config(&config)
            .env("DATABASE_URL", "")
            .env("INBOXD_ADMIN_TOKEN", TOKEN)
            .env("INBOXD_CONSUMER_ROLES", "inbox_consumer");
        self.replicas.push(Replica::start(program).await);
    }

    fn inboxd(&self, arguments: &[&str]) -> Program {
        inboxd(&self.admin, arguments).clock(&self.clock)
    }

    fn secret_file(&self) -> PathBuf {
        self.folder.path().join("database-url")
    }

    // ---- Time

    /// Steps all clocks to the next time of the schedule, from noon to midnight or back.
    ///
    /// Whatever is in progress at that moment would seem to have taken twelve hours. So consumers
    /// and replicas rest for the step, but a dump goes on.
    pub(crate) async fn pass_half_a_day(&mut self) {
        let pause = eventually("a moment in which all parts rest", async || {
            let end_of_runs = self.wait_for_the_end_of_runs().await;
            let pause = self.consumers.pause().await;
            for replica in &self.replicas {
                replica.freeze_after(end_of_runs, &self.clock).await;
            }
            if self.end_of_runs().await == Some(end_of_runs) {
                return Some(pause);
            }
            self.replicas.iter().for_each(Replica::thaw);
            None
        })
        .await;

        self.last_step = self.clock.now() + TimeDelta::hours(12);
        for clock in [&self.clock, &self.primary.clock, &self.standby.clock] {
            clock.set(self.last_step);
        }
        self.replicas.iter().for_each(Replica::thaw);
        drop(pause);

        if self.last_step.hour() == 0 {
            self.messages.begin_day();
            self.tell("Midnight has passed");
        }
    }

    /// Waits until another day has a partition, and yesterday is closed to inserts.
    pub(crate) async fn wait_for_the_new_partition(&self) {
        let today = self.clock.now().date_naive();
        let last_day = today + TimeDelta::days(DAYS_AHEAD);
        let partition = last_day.format("inboxd_partitions.processed_events_%Y_%m_%d");
        self.admin.wait_for_table(&partition.to_string()).await;

        eventually("a plan with nothing but removals", async || {
            let plan = self.replicas[0].get("plan").await;
            let is_removal = |step: &Value| step["phase"].as_str().unwrap().starts_with("remove");
            steps_of(&plan).iter().all(is_removal).then_some(())
        })
        .await;
    }

    /// Waits until a run has given up on the standby, and left the drop of this table to the next.
    pub(crate) async fn wait_for_the_postponed_drop_of(&self, table: &str) {
        let is_that_drop = |step: &Value| {
            step["action"] == "drop" && step["partition"] == table && step["outcome"] == "postponed"
        };
        eventually("a postponed drop", async || {
            let runs = self.replicas[0].get("runs").await;
            let runs = runs["items"].as_array().unwrap();
            runs.iter()
                .flat_map(steps_of)
                .any(is_that_drop)
                .then_some(())
        })
        .await;
    }

    async fn wait_for_the_end_of_runs(&self) -> DateTime<Utc> {
        eventually("the end of all runs", async || self.end_of_runs().await).await
    }

    /// When the last run ended. `None` during a run, and before the first since the last step.
    async fn end_of_runs(&self) -> Option<DateTime<Utc>> {
        let query = format!(
            "select case when every(finished_at is not null) then max(finished_at) end
             from inboxd.runs where started_at > '{}'",
            self.last_step
        );
        self.admin.value(&query).await
    }

    // ---- Alarms

    /// No message was doubled. Apart from the times of trouble, no consumer has met an error, and
    /// there was no alarm.
    pub(crate) async fn assert_all_is_well(&self) {
        self.messages.assert_none_was_doubled(&self.admin).await;
        assert_eq!(self.consumers.take_errors(), [""; 0]);

        if !self.replicas.is_empty() {
            let end_of_runs = self.wait_for_the_end_of_runs().await;
            for replica in &self.replicas {
                let status = replica.status_after(end_of_runs).await;
                assert_eq!(status["status"], "healthy", "{}", status["problems"]);
            }
            self.assert_no_alarm_in_the_history().await;
        }
        assert_eq!(self.webhook.take_posts(), [""; 0]);
    }

    async fn assert_no_alarm_in_the_history(&self) {
        let events = self.replicas[0].get("events").await;
        for event in events["items"].as_array().unwrap() {
            let at: DateTime<Utc> = event["at"].as_str().unwrap().parse().unwrap();
            let is_in_trouble = self.troubles.iter().any(|time| time.contains(&at));
            assert!(event["level"] == "info" || is_in_trouble, "{event}");
        }
    }

    pub(crate) async fn begin_trouble(&self) -> Trouble {
        self.assert_all_is_well().await;
        Trouble {
            since: self.clock.now(),
        }
    }

    /// Waits until everything has recovered by itself, and the webhook has the all-clear.
    pub(crate) async fn end_trouble(&mut self, trouble: Trouble) {
        self.consumers.wait_for_progress().await;
        for replica in &self.replicas {
            let series = r#"inboxd_status{database="shop",status="healthy"} 1"#;
            replica.wait_for_metric(series).await;
        }
        // Each replica posts after its check, so one more check has seen the end of that.
        let recovered = self.clock.now();
        for replica in &self.replicas {
            replica.status_after(recovered).await;
        }
        self.webhook.wait_for("healthy").await;

        for post in self.webhook.take_posts() {
            self.tell(&format!("The webhook has received {post}"));
        }
        self.consumers.take_errors();
        self.troubles.push(trouble.since..self.clock.now());
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for replica in &self.replicas {
                eprintln!("---- The log of a replica:\n{}", replica.log());
            }
        }
    }
}

async fn start_primary(now: DateTime<Utc>) -> Server {
    let primary = Server::start(&SERVER_SETTINGS);
    primary.clock.set(now);
    std::fs::write(primary.folder.join("data/pg_hba.conf"), AUTHENTICATION).unwrap();

    let server = Database::on_port(primary.port, "postgres");
    server.execute("select pg_reload_conf()").await;
    server.execute("create role shop").await;
    server.execute("create database shop owner shop").await;
    primary
}

fn steps_of(plan_or_run: &Value) -> &[Value] {
    plan_or_run["steps"].as_array().unwrap()
}
