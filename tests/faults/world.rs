//! A server, an inbox and its consumers under one clock, and the runs of maintenance.

mod invariants;
mod undo;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chrono::{DateTime, NaiveDate, TimeDelta, TimeZone, Utc};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::consumers::{Allowed, consume};
use crate::faults::{self, Standing};
use crate::messages::Messages;
use crate::support::consumer::create_work;
use crate::support::inbox::{blockers, partitions};
use crate::support::{Clock, Database, Output, Program, Proxy, Server, inboxd};

/// Parts of the statements whose answer may be swallowed.
const STATEMENTS: [&str; 5] = [
    "attach partition",
    "concurrently",
    "drop table",
    "create or replace function",
    "advisory_lock",
];
const CONSUMERS: u64 = 4;

/// The retention at the start and at the end. It is longer than the default, and no run is given it.
const USUAL_RETENTION_DAYS: i64 = 8;

pub(crate) struct World {
    pub(crate) server: Server,
    /// The clock of the hosts on which inboxd runs. It agrees with the server's unless a fault
    /// separates them.
    pub(crate) host_clock: Clock,
    pub(crate) host_clock_error: TimeDelta,
    /// The database for a superuser, and for the role of inboxd.
    pub(crate) admin: Database,
    pub(crate) service: Database,
    /// The schema of the guard and the partitions.
    pub(crate) schema: String,
    pub(crate) messages: Arc<Mutex<Messages>>,
    pub(crate) allowed: Allowed,
    pub(crate) random: StdRng,
    /// The true time, whatever the clocks show.
    pub(crate) now: DateTime<Utc>,
    /// Whether the clock once was far ahead, which may use up half of a removal delay.
    pub(crate) was_far_ahead: bool,
    /// The partition that is on hold.
    pub(crate) held: Option<String>,
    /// Whether a burst of messages was loaded. There is at most one, because it slows the checks.
    pub(crate) had_burst: bool,
    /// The days whose partition a person has dropped in advance, unless it was back before them.
    pub(crate) dropped_days: Vec<NaiveDate>,
    pub(crate) history: Arc<Mutex<Vec<String>>>,
    start: Instant,
    retention_days: i64,
    /// The end of the last filter that a check has seen.
    filter_until: NaiveDate,
    partitions: BTreeMap<String, DateTime<Utc>>,
    background: Vec<JoinHandle<()>>,
}

impl World {
    pub(crate) async fn create(seed: u64) -> Self {
        // `invariants::watch` recognises statements by parts far beyond their first kilobyte.
        let server = Server::start(&[("track_activity_query_size", "32kB")]);
        let now = Utc.with_ymd_and_hms(2027, 12, 24, 12, 0, 0).unwrap();
        server.clock.set(now);
        let host_clock = Clock::create(&server.folder, "host");
        host_clock.set(now);
        let admin = server.database().await;
        let roles = "create role inboxd login; create role consumer login;
                     create role dba login in role inboxd;
                     grant create on schema public to inboxd; grant pg_signal_backend to inboxd";
        admin.execute(roles).await;
        let create = format!("grant create on database {} to inboxd", admin.name());
        admin.execute(&create).await;
        let (service, consumer) = (admin.as_role("inboxd"), admin.as_role("consumer"));
        let retention = format!("--retention={USUAL_RETENTION_DAYS}d");
        inboxd(&service, &["init", &retention])
            .clock(&host_clock)
            .run()
            .await
            .success();
        create_work(&admin).await;
        let grants = "grant select, insert on inbox, work to consumer;
                      grant usage on sequence work_number_seq to consumer";
        admin.execute(grants).await;

        let (messages, allowed) = (Arc::<Mutex<Messages>>::default(), Allowed::default());
        let start = |number| {
            tokio::spawn(consume(
                consumer.clone(),
                messages.clone(),
                allowed.clone(),
                seed * 100 + number,
            ))
        };
        let mut background: Vec<_> = (0..CONSUMERS).map(start).collect();
        // `watch` ignores the errors of this query, so it must be seen to work.
        blockers(&admin).await.unwrap();
        background.push(tokio::spawn(invariants::watch(
            admin.clone(),
            messages.clone(),
        )));
        let partitions = partitions(&admin).await;
        Self {
            server,
            host_clock,
            host_clock_error: TimeDelta::zero(),
            admin,
            service,
            schema: "inboxd_partitions".into(),
            messages,
            allowed,
            random: StdRng::seed_from_u64(seed),
            now,
            was_far_ahead: false,
            held: None,
            had_burst: false,
            dropped_days: Vec::new(),
            history: Arc::default(),
            start: Instant::now(),
            retention_days: USUAL_RETENTION_DAYS,
            filter_until: now.date_naive(),
            partitions,
            background,
        }
    }

    /// Lives through days with faults, then through quiet ones, after which everything must be as
    /// if nothing had happened.
    pub(crate) async fn live(mut self, days: i64) {
        let mut standing: Vec<Standing> = Vec::new();
        for day_number in 1..=days {
            self.begin_day(day_number);
            for time in [
                TimeDelta::minutes(20),
                TimeDelta::minutes(90),
                TimeDelta::hours(14),
            ] {
                self.set_clocks(self.midnight() + time);
                if self.random.random_ratio(1, 3) {
                    standing.extend(faults::begin(&mut self, day_number).await);
                }
                self.disturbed_run().await;
            }
            let ended = standing
                .extract_if(.., |fault| fault.until <= day_number)
                .collect::<Vec<_>>();
            for fault in ended {
                fault.end(&mut self).await;
            }
        }
        for fault in standing {
            fault.end(&mut self).await;
        }
        // The lock of the last day's fault may outlast the first attempt.
        for _ in 0..3 {
            if self.held.is_some() {
                self.hold_or_release().await;
            }
            if self.retention_days != USUAL_RETENTION_DAYS {
                self.change_retention(USUAL_RETENTION_DAYS).await;
            }
        }
        assert_eq!(self.held, None, "the hold could not be released");
        assert_eq!(self.retention_days, USUAL_RETENTION_DAYS);
        for day_number in days + 1..=days + 12 {
            self.begin_day(day_number);
            self.acknowledge_dropped_days().await;
            for time in [TimeDelta::minutes(90), TimeDelta::hours(13)] {
                self.set_clocks(self.midnight() + time);
                self.run().await.success();
            }
        }
        self.finish().await;
    }

    fn begin_day(&mut self, day_number: i64) {
        self.now = self.midnight() + TimeDelta::days(1);
        self.messages.lock().unwrap().today = day_number;
        let today = self.now.date_naive();
        self.note(format!("day {day_number}, {today}"));
        if self.partitions.contains_key(&self.partition_name(0)) {
            self.dropped_days.retain(|day| *day != today);
        }
    }

    /// If a pause keeps a dropped partition missing until its day, no run can know that it was
    /// empty. The status then reports a loss, which a person acknowledges.
    async fn acknowledge_dropped_days(&mut self) {
        for day in std::mem::take(&mut self.dropped_days) {
            self.set_clocks(self.now);
            // This fails if the day has expired, which also ends the report.
            let output = self.command(&["acknowledge", &day.to_string()]).await;
            self.note(format!("  acknowledge {day}: {:?}", output.code));
        }
    }

    pub(crate) fn midnight(&self) -> DateTime<Utc> {
        self.now
            .date_naive()
            .and_time(chrono::NaiveTime::MIN)
            .and_utc()
    }

    pub(crate) fn note(&self, text: String) {
        self.history
            .lock()
            .unwrap()
            .push(format!("{:4} s  {text}", self.start.elapsed().as_secs()));
    }

    /// Lets the true time be `now`, and all clocks show it.
    fn set_clocks(&mut self, now: DateTime<Utc>) {
        self.now = now;
        self.show(now);
    }

    /// Lets the clocks show a time that may be wrong.
    pub(crate) fn show(&self, time: DateTime<Utc>) {
        self.server.clock.set(time);
        self.host_clock.set(time + self.host_clock_error);
    }

    /// The name of the partition for a day relative to today.
    pub(crate) fn partition_name(&self, days: i64) -> String {
        let day = self.now + TimeDelta::days(days);
        day.format("inbox_%Y_%m_%d").to_string()
    }

    /// Runs a command as the owner.
    pub(crate) async fn command(&self, arguments: &[&str]) -> Output {
        let program = inboxd(&self.service, arguments).clock(&self.host_clock);
        program.run().await
    }

    /// A command without settings, under any role that may act as the owner.
    pub(crate) fn program(&mut self, arguments: &[&str]) -> Program {
        let role = ["inboxd", "dba", "postgres"]
            .choose(&mut self.random)
            .unwrap();
        inboxd(&self.admin.as_role(role), arguments).clock(&self.host_clock)
    }

    /// Releases the partition on hold, or else holds the one that is removed next.
    pub(crate) async fn hold_or_release(&mut self) {
        let (command, partition) = match &self.held {
            Some(held) => ("release", held.clone()),
            None => ("hold", self.partitions.keys().next().unwrap().clone()),
        };
        let day = partition["inbox_".len()..].replace('_', "-");
        let output = self.program(&[command, &day]).run().await;
        self.note(format!(
            "  {command} {day}: {}{}",
            output.stdout.trim(),
            output.stderr.trim()
        ));
        // A hold that cannot begin to save rows fails, but keeps its partition.
        if output.code == Some(0) || output.stderr.contains("is kept, but") {
            self.held = (command == "hold").then_some(partition);
        }
    }

    /// Stores another retention, unless a lock blocks that.
    pub(crate) async fn change_retention(&mut self, days: i64) {
        let retention = format!("--retention={days}d");
        let output = self.program(&["policy", &retention]).run().await;
        self.note(format!(
            "  policy {retention}: {:?} {}",
            output.code,
            output.stderr.trim()
        ));
        if output.code == Some(0) {
            self.retention_days = days;
        }
    }

    /// Runs maintenance. Afterwards inserts must work.
    pub(crate) async fn run(&mut self) -> Output {
        let output = self.program(&["run"]).run().await;
        assert!(output.code.is_some(), "{output:?}");
        if output.code != Some(0) {
            self.note(format!(
                "  a run failed: {}{}",
                output.stdout, output.stderr
            ));
        }
        self.check().await;
        self.check_filter().await;
        // A partition that a person has dropped excuses failed inserts until it is back. A run
        // cannot create it during a pause, or without the right to.
        let exists = |days| self.partitions.contains_key(&self.partition_name(days));
        if output.code == Some(0) && exists(0) && exists(1) {
            self.allowed.lock().unwrap().clear();
        }
        output
    }

    /// A run while something kills it or its sessions, or another run works.
    async fn disturbed_run(&mut self) {
        let delay = Duration::from_millis(self.random.random_range(0..150));
        let proxy = Proxy::start(self.server.port).await;
        let mut program = self.program(&["run"]);
        if self.random.random_ratio(1, 12) {
            let statement = *STATEMENTS.choose(&mut self.random).unwrap();
            self.note(format!("  the answer to {statement:?} is swallowed"));
            proxy.swallow_answer_to(statement);
            program = program.env(
                "DATABASE_URL",
                Database::on_port(proxy.port, self.admin.name()).url,
            );
        }
        let run = tokio::spawn(program.run());
        tokio::time::sleep(delay).await;
        match self.random.random_range(0..8) {
            0 | 1 => {
                self.note(format!("  a run is killed after {delay:?}"));
                run.abort(); // which drops the process, and so kills it
                proxy.cut(); // or else the server ends a silent session after a minute
            }
            2 => {
                self.note(format!(
                    "  the sessions of a run are terminated after {delay:?}"
                ));
                let terminate = "select pg_terminate_backend(pid) from pg_stat_activity
                    where application_name <> '' and application_name <> 'consumer'";
                self.admin.execute(terminate).await;
            }
            3 => {
                self.note(format!(
                    "  the server crashes {delay:?} after the start of a run"
                ));
                self.server.crash();
                self.server.resume();
            }
            4 | 5 => self.hold_or_release().await,
            _ => {}
        }
        let another = self.random.random_ratio(1, 2);
        if another {
            self.run().await;
        }
        match run.await {
            Ok(output) => assert!(output.code.is_some(), "{output:?}"),
            Err(error) => assert!(error.is_cancelled(), "the disturbed run has failed a check"),
        }
        self.run().await;
    }

    /// A person removes a partition with this statement, unless a transaction is in the way. What
    /// the partition holds may be processed again.
    pub(crate) async fn remove_by_hand(&mut self, name: &str, statement: &str) {
        let mut session = self.admin.connect().await;
        let lock =
            "set application_name = consumer; set lock_timeout = '500ms'; begin; lock table inbox";
        if sqlx::raw_sql(lock).execute(&mut session).await.is_err() {
            return;
        }
        let ids = sqlx::AssertSqlSafe(format!("select message_id from {name}"));
        let ids: Vec<Uuid> = sqlx::query_scalar(ids)
            .fetch_all(&mut session)
            .await
            .unwrap();
        self.messages.lock().unwrap().forgotten.extend(ids);
        let statement = sqlx::AssertSqlSafe(format!("{statement}; commit"));
        sqlx::raw_sql(statement)
            .execute(&mut session)
            .await
            .unwrap();
        self.partitions.remove(name);
    }
}
