//! A server, an inbox and its consumers under one clock, the runs of maintenance, and what must
//! never happen.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chrono::{DateTime, TimeDelta, TimeZone, Utc};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::consumers::{Allowed, consume};
use crate::faults::{self, Standing};
use crate::messages::Messages;
use crate::support::consumer::create_work;
use crate::support::inbox::{blocked, partitions};
use crate::support::{Clock, Database, Output, Program, Proxy, Server, inboxd};

/// Longer than the default, and given to `init` alone.
const RETENTION: TimeDelta = TimeDelta::days(8);
const REMOVAL_DELAY: TimeDelta = TimeDelta::hours(24);
const STATEMENTS: [&str; 5] = [
    "attach partition",
    "concurrently",
    "drop table",
    "create or replace function",
    "advisory_lock",
];
const CONSUMERS: u64 = 4;

pub(crate) struct World {
    pub(crate) server: Server,
    /// The clock of the hosts on which inboxd runs. It agrees with the server's unless a fault
    /// separates them.
    pub(crate) host_clock: Clock,
    pub(crate) host_clock_error: TimeDelta,
    /// The database for a superuser, and for the role of inboxd.
    pub(crate) admin: Database,
    pub(crate) service: Database,
    pub(crate) messages: Arc<Mutex<Messages>>,
    pub(crate) allowed: Allowed,
    pub(crate) random: StdRng,
    /// The true time, whatever the clocks show.
    pub(crate) now: DateTime<Utc>,
    /// Whether the clock once was far ahead, which may use up half of a removal delay.
    pub(crate) leapt: bool,
    /// What a person keeps.
    pub(crate) held: Option<String>,
    pub(crate) history: Arc<Mutex<Vec<String>>>,
    start: Instant,
    partitions: BTreeMap<String, DateTime<Utc>>,
    background: Vec<JoinHandle<()>>,
}

impl World {
    pub(crate) async fn create(seed: u64) -> Self {
        let server = Server::start(&[]);
        let now = Utc.with_ymd_and_hms(2027, 12, 24, 12, 0, 0).unwrap();
        server.clock.set(now);
        let host_clock = Clock::create(&server.folder, "host");
        host_clock.set(now);
        let admin = server.database().await;
        let roles = "create role inboxd login; create role consumer login;
                     create role dba login in role inboxd;
                     grant create on schema public to inboxd; grant pg_signal_backend to inboxd";
        admin.execute(roles).await;
        admin
            .execute(
                "do $$ begin execute format('grant create on database %I to inboxd', \
             current_database()); end $$",
            )
            .await;
        let (service, consumer) = (admin.as_role("inboxd"), admin.as_role("consumer"));
        inboxd(&service, &["init", "--retention", "8d"])
            .clock(&host_clock)
            .run()
            .await
            .success();
        create_work(&admin).await;
        let grants = "grant select, insert on inbox, work to consumer; grant usage on sequence \
         work_number_seq to consumer";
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
        background.push(tokio::spawn(watch(admin.clone(), messages.clone())));
        let partitions = partitions(&admin).await;
        let (held, history, host_clock_error) = (None, Arc::default(), TimeDelta::zero());
        let random = StdRng::seed_from_u64(seed);
        let leapt = false;
        Self {
            server,
            host_clock,
            host_clock_error,
            admin,
            service,
            messages,
            allowed,
            random,
            now,
            leapt,
            held,
            history,
            start: Instant::now(),
            partitions,
            background,
        }
    }

    /// Lives through days with faults, then through quiet ones, after which everything must be as
    /// if nothing had happened.
    pub(crate) async fn live(mut self, days: i64) {
        let mut standing: Vec<Standing> = Vec::new();
        for day in 1..=days {
            self.begin_day(day);
            for time in [
                TimeDelta::minutes(20),
                TimeDelta::minutes(90),
                TimeDelta::hours(14),
            ] {
                self.set_clocks(self.midnight() + time);
                if self.random.random_ratio(1, 3) {
                    standing.extend(faults::begin(&mut self, day).await);
                }
                self.disturbed_run().await;
            }
            let ended = standing
                .extract_if(.., |fault| fault.until <= day)
                .collect::<Vec<_>>();
            for fault in ended {
                fault.end(&mut self).await;
            }
        }
        for fault in standing {
            fault.end(&mut self).await;
        }
        if self.held.is_some() {
            self.hold_or_release().await;
        }
        for day in days + 1..=days + 12 {
            self.begin_day(day);
            for time in [TimeDelta::minutes(90), TimeDelta::hours(13)] {
                self.set_clocks(self.midnight() + time);
                self.run().await.success();
            }
        }
        self.finish().await;
    }

    fn begin_day(&mut self, day: i64) {
        self.now = self.midnight() + TimeDelta::days(1);
        self.messages.lock().unwrap().today = day;
        self.note(format!("day {day}, {}", self.now.date_naive()));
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

    /// A command without settings, under any role that may act as the owner.
    pub(crate) fn program(&mut self, arguments: &[&str]) -> Program {
        let role = ["inboxd", "dba", "postgres"]
            .choose(&mut self.random)
            .unwrap();
        inboxd(&self.admin.as_role(role), arguments).clock(&self.host_clock)
    }

    /// Releases the day on hold, or else holds the one that is removed next.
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
        if output.code == Some(0) {
            self.held = (command == "hold").then_some(partition);
        }
    }

    /// Runs maintenance. Afterwards inserts must work.
    pub(crate) async fn run(&mut self) -> Output {
        let output = self.program(&["run"]).run().await;
        assert!(
            output.code.is_some() && !output.stderr.contains("panicked"),
            "{output:?}"
        );
        if output.code != Some(0) {
            self.note(format!(
                "  a run failed: {}{}",
                output.stdout, output.stderr
            ));
        }
        self.check().await;
        // A day that a person has dropped excuses failed inserts until it is back. A run cannot create it
        // during a pause, or without the right to.
        let exists = |days| {
            let name = (self.now + TimeDelta::days(days)).format("inbox_%Y_%m_%d");
            self.partitions.contains_key(&name.to_string())
        };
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
                 where application_name <> ''
                                 and application_name <> 'consumer'";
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
        let _ = run.await;
        self.run().await;
    }

    /// Partitions leave only after their retention and the removal delay.
    async fn check(&mut self) {
        let mut partitions = partitions(&self.admin).await;
        // A detach that was begun is ended also while the clocks differ.
        let leaving = "select coalesce(max(inhrelid::regclass::text), '') from pg_inherits \
         where inhdetachpending";
        partitions.remove(&self.admin.value::<String>(leaving).await);
        let delay = if self.leapt {
            TimeDelta::zero()
        } else {
            REMOVAL_DELAY
        };
        for (name, end) in self
            .partitions
            .iter()
            .filter(|(name, _)| !partitions.contains_key(*name))
        {
            let expired_for = self.now - RETENTION - *end;
            assert!(
                expired_for >= delay,
                "{name} was removed {expired_for} after it had expired"
            );
            assert!(
                self.host_clock_error.is_zero(),
                "{name} was removed while the clocks differed"
            );
        }
        // It may be detached for as long as a reader keeps it from being attached again.
        if let Some(held) = &self.held {
            let exists = format!("select count(*) = 1 from pg_class where relname = '{held}'");
            assert!(
                self.admin.value::<bool>(&exists).await,
                "{held} was dropped while on hold"
            );
        }
        self.partitions = partitions;
        let failed = self.background.iter().position(JoinHandle::is_finished);
        if let Some(task) = failed {
            self.background.swap_remove(task).await.unwrap();
            panic!("a consumer has ended");
        }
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

    async fn finish(mut self) {
        self.messages.lock().unwrap().ended = true;
        for task in self.background.drain(..) {
            task.await.unwrap();
        }
        let twice = "select message_id, string_agg(at::text, ' and ' order by at) from work
                     group by message_id having count(*) > 1";
        let twice: Vec<(Uuid, String)> = sqlx::query_as(twice)
            .fetch_all(&self.admin.pool)
            .await
            .unwrap();
        let worked: i64 = self
            .admin
            .value("select count(distinct message_id) from work")
            .await;
        let (created, acknowledged) = {
            let messages = self.messages.lock().unwrap();
            let unexplained: Vec<_> = twice
                .iter()
                .filter(|(id, _)| !messages.forgotten.contains(id))
                .collect();
            assert!(
                unexplained.is_empty(),
                "{} messages were processed twice: {unexplained:?}",
                unexplained.len()
            );
            (messages.created, messages.acknowledged)
        };
        assert_eq!(
            usize::try_from(worked).unwrap(),
            created,
            "messages were lost"
        );
        let first = *partitions(&self.admin).await.values().min().unwrap();
        // A day that was closed by a clock far ahead is kept for that much longer.
        let margin = TimeDelta::days(if self.leapt { 50 } else { 1 });
        let expected = self.now - RETENTION - REMOVAL_DELAY - margin;
        assert!(
            first >= expected,
            "a partition that ended on {first} was not removed"
        );
        let status = inboxd(&self.service, &["status"])
            .clock(&self.host_clock)
            .run()
            .await;
        assert_eq!(status.code, Some(0), "{}{}", status.stdout, status.stderr);
        self.note(format!("{created} messages, {acknowledged} deliveries"));
    }
}

/// Panics when a consumer waits for maintenance.
async fn watch(database: Database, messages: Arc<Mutex<Messages>>) {
    // A moment in which locks are released, or a person forgets the message that is inserted.
    let is_brief = |wait: &str| wait.ends_with("waits for COMMIT") || wait.contains("delete from");
    let mut last_free = Instant::now();
    while !messages.lock().unwrap().ended {
        match blocked(&database).await {
            Ok(found) if !found.is_empty() => {
                let is_brief =
                    found.split("; ").all(is_brief) && last_free.elapsed() < Duration::from_secs(1);
                assert!(is_brief, "{found}");
            }
            _ => last_free = Instant::now(),
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
}
